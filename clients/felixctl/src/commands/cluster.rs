//! `cluster`: sets up hosts through `felix-host`, and backs them up through `felix-backup`.

mod certificates;
mod finalize;
mod retention;

use std::net::Ipv6Addr;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use felix_auth::Audience;
use felix_controlplane_client::routes;
use felix_meta::TenantRecord;
use felix_meta::installation::{CLIENT_PORT, CONTROL_PLANE_PORT, HOST_PORT};
use felix_model::TenantId;
use serde::Deserialize;
use serde_json::json;

use super::credential::Tokens;
use super::{App, backup, launch, restore};
use crate::api::Api;
use crate::cli::{ClusterCommand, Connection, NewHost};
use crate::contexts::{Contexts, OnNameClash, write_private};
use crate::credentials::ServiceKey;
use crate::exit::{Exit, Failure};
use crate::output::{Field, Report};
use crate::settings::Settings;

/// The file in a host's directory that holds the administrator key. Only members of the control plane have it.
const ADMIN_KEY: &str = "admin.key";
pub(super) const BACKUP_KEY: &str = "FELIX_BACKUP_KEY_FILE";
const FILE_BYTES_MAX: u64 = 64 * 1024;

pub(super) async fn run(app: &App, command: ClusterCommand) -> Result<(), Failure> {
    match command {
        ClusterCommand::Init { host, shared_name } => {
            let mut program = launch::find("felix-host")?;
            let given = app.global.connection.clone();
            let tenant = given.flags.or(given.environment).tenant;
            program
                .arg("init")
                .args(tenant.map(|tenant| format!("--tenant={tenant}")))
                .args(
                    shared_name
                        .iter()
                        .map(|name| format!("--shared-name={name}")),
                );
            set_up(app, program, &host).await
        }
        ClusterCommand::Join {
            member,
            join_token,
            keep_data,
            host,
        } => {
            let mut program = launch::find("felix-host")?;
            program
                .args(["join", &member])
                .args(keep_data.then_some("--keep-data"))
                .env("FELIX_JOIN_TOKEN", join_token);
            set_up(app, program, &host).await
        }
        ClusterCommand::Invite { replace, role, ttl } => invite(app, replace, role, ttl).await,
        ClusterCommand::Names { add, remove } => certificates::names(app, &add, &remove).await,
        ClusterCommand::RotateCa { finish: true, .. } => certificates::finish_rotation(app).await,
        ClusterCommand::RotateCa { cancel: true, .. } => certificates::cancel_rotation(app).await,
        ClusterCommand::RotateCa { .. } => certificates::begin_rotation(app).await,
        ClusterCommand::Connect(host) => {
            // The environment may name a tenant for another purpose, so only the flag is saved.
            let flags = app.global.connection.flags_to_save();
            Box::pin(save_context(app, &host.dir, flags.tenant)).await
        }
        ClusterCommand::Finalize { dry_run } => finalize::run(app, dry_run).await,
        ClusterCommand::HoldRetention {
            duration,
            end,
            stream,
            yes,
        } => retention::hold(app, duration, end, stream.as_deref(), yes.into()).await,
        ClusterCommand::Backup {
            to,
            options,
            without_history,
        } => {
            let mut program = backup::program(app, &options)?;
            program.args(without_history.then_some("--without-history"));
            Err(launch::replace_process(program.args(["--", &to])))
        }
        ClusterCommand::Restore {
            from,
            dry_run,
            pause_schedules,
            share,
            data_dir,
            encryption,
            history,
            host,
        } => {
            let mut program = restore::program(app, &encryption, &history)?;
            program
                .args(dry_run.then_some("--dry-run"))
                .args(pause_schedules.then_some("--pause-schedules"))
                .args(data_dir.is_some().then_some("--separate-programs"))
                .args(share.map(|share| format!("--share={share}")))
                .arg("--dir")
                .arg(data_dir.unwrap_or(host.dir));
            Err(launch::replace_process(program.args(["--", &from])))
        }
    }
}

/// A client for the `felix-host` at `url`. Hosts accept the control plane's tokens.
pub(super) async fn host_api(app: &App, settings: &Settings, url: &str) -> Result<Api, Failure> {
    let tokens = app.tokens(settings, Audience::ControlPlane)?;
    let token = tokens.token().await?;
    let tls = settings.controlplane_tls()?;
    let api = Api::new(url, Some(token), &tls, app.timeout(), "the host")?;
    Ok(match tokens {
        Tokens::Renewed(source) => api.renewed_by(source),
        Tokens::Given(_) | Tokens::File(_) => api,
    })
}

/// A client for the `felix-host` API on the machines that run the context's control plane.
async fn member_api(app: &App, settings: &Settings) -> Result<Api, Failure> {
    let host_url = |url: &str| {
        let url = reqwest::Url::parse(url.trim()).ok()?;
        // A URL without a port names a load balancer. In that case, assume that the hosts use the default ports.
        let port = url.port().unwrap_or(CONTROL_PLANE_PORT);
        let port = port.checked_add(HOST_PORT - CONTROL_PLANE_PORT)?;
        let host = url.host_str().filter(|_| url.scheme() == "https")?;
        Some(format!("https://{host}:{port}"))
    };
    let urls = settings.controlplane_urls()?.split(',').map(host_url);
    let urls = urls.collect::<Option<Vec<_>>>().ok_or_else(|| {
        Failure::usage("this command needs a cluster that was created by `felixctl cluster init`")
    })?;
    host_api(app, settings, &urls.join(",")).await
}

async fn invite(
    app: &App,
    replace: Option<String>,
    role: Option<String>,
    ttl: Duration,
) -> Result<(), Failure> {
    let body = json!({ "replace": replace, "role": role, "ttl_seconds": ttl.as_secs() });
    let api = member_api(app, &app.settings()?).await?;
    let answer = api
        .fetch_secret(routes::cluster::host_invite(&body), "invitation")
        .await?;
    if app.output.is_json() {
        const FIELDS: &[Field] = &[Field::plain("command"), Field::plain("role")];
        return Ok(app.output.report(&Report::one(
            "felixctl.cluster.invite/1",
            FIELDS,
            &answer,
        ))?);
    }
    app.output
        .note("Run this as root on the new host. It works once.");
    if let Some(lost) = replace {
        app.output.note(&format!(
            "If anyone else could get the disk of {lost}, run `felixctl cluster rotate-ca` \
             afterwards, so that clients refuse its certificate."
        ));
    }
    Ok(app.output.text(&format!("{}\n", answer.command))?)
}

async fn set_up(app: &App, mut program: Command, host: &NewHost) -> Result<(), Failure> {
    let dir = &host.home.dir;
    program.arg("--dir").arg(dir).stderr(Stdio::piped());
    for (flag, value) in [
        ("address", &host.address),
        ("name", &host.name),
        ("zone", &host.zone),
    ] {
        program.args(value.iter().map(|value| format!("--{flag}={value}")));
    }
    // Run as the directory's owner, so that the service can read the new files.
    if let Ok(owner) = dir.metadata()
        && rustix::process::geteuid().is_root()
    {
        program.uid(owner.uid()).gid(owner.gid());
    }
    let output = tokio::process::Command::from(program)
        .spawn()?
        .wait_with_output()
        .await?;
    let exits = [
        Exit::Ok,
        Exit::Usage,
        Exit::Refused,
        Exit::Unavailable,
        Exit::Conflict,
    ];
    let exit = exits
        .into_iter()
        .find(|exit| output.status.code() == Some(exit.number().into()));
    if exit != Some(Exit::Ok) {
        let text = String::from_utf8_lossy(&output.stderr);
        let message = text
            .lines()
            .next()
            .unwrap_or("felix-host was stopped")
            .trim_start_matches("error: ");
        return Err(Failure::new(exit.unwrap_or(Exit::Failed), message));
    }
    if dir.join(ADMIN_KEY).exists() {
        Box::pin(save_context(app, dir, None)).await
    } else {
        Ok(())
    }
}

/// The part of a host's settings that a context needs.
#[derive(Deserialize)]
struct Host {
    name: String,
    address: String,
    tenant: String,
}

/// Copies the host's administrator key next to the contexts file, and selects a context that uses it. The context
/// refers to the host's `ca.pem` instead of a copy, because a rotation changes that file.
async fn save_context(app: &App, dir: &Path, tenant: Option<String>) -> Result<(), Failure> {
    let read = |name: &str| {
        crate::text::read(&dir.join(name), FILE_BYTES_MAX).map_err(|error| {
            Failure::failed(format!("{}: {error}", dir.join(name).display()))
                .with_hint("run this as root, on a host that is a member of the control plane")
        })
    };
    let host: Host = serde_json::from_str(&read("host.json")?)
        .map_err(|error| Failure::failed(format!("host.json: {error}")))?;
    let file = std::path::absolute(app.config_file()?)?;
    let context = format!("cluster-{}", host.name);
    let key_file = file.with_file_name(format!("{context}.{ADMIN_KEY}"));
    let (name, port) = match host.address.rsplit_once(':') {
        _ if host.address.parse::<Ipv6Addr>().is_ok() => {
            (format!("[{}]", host.address), CLIENT_PORT)
        }
        Some((name, port)) => (name.to_owned(), port.parse().unwrap_or(CLIENT_PORT)),
        None => (host.address, CLIENT_PORT),
    };
    let api_port = port.saturating_add(CONTROL_PLANE_PORT - CLIENT_PORT);
    let authority = std::path::absolute(dir.join("ca.pem"))?;
    let connection = Connection {
        brokers: Some(vec![format!("{name}:{port}")]),
        tenant: tenant.clone().or(Some(host.tenant)),
        service_account_key_file: Some(key_file.clone()),
        controlplane_url: Some(format!("https://{name}:{api_port}")),
        controlplane_ca_file: Some(authority.clone()),
        ca_file: Some(authority),
        ..Connection::default()
    };
    if let Some(tenant) = tenant {
        check_tenant(app, dir, &connection, &tenant).await?;
    }
    let mut contexts = Contexts::load(&file)?;
    // Call `add` before writing the key file. The file is named after the context, and `add` validates that name.
    contexts.add(&context, connection, OnNameClash::Replace)?;
    contexts.select(&context)?;
    write_private(&key_file, read(ADMIN_KEY)?.as_bytes())?;
    contexts.save(&file)?;
    Ok(app.output.say(&format!(
        "Context {context} is selected. It administers the cluster."
    ))?)
}

/// Refuses an invalid or unknown tenant. Only warns if the cluster cannot be asked, because a repair needs a context.
async fn check_tenant(
    app: &App,
    dir: &Path,
    connection: &Connection,
    tenant: &str,
) -> Result<(), Failure> {
    if let Err(error) = tenant.parse::<TenantId>() {
        return Err(Failure::usage(format!("invalid --tenant: {error}")));
    }
    let tenants = match Box::pin(list_tenants(app, dir, connection.clone())).await {
        Ok(tenants) => tenants,
        Err(failure) => {
            app.output.warn(&format!(
                "cannot check that tenant {tenant} exists: {failure}"
            ));
            return Ok(());
        }
    };
    let known: Vec<_> = tenants.iter().map(|it| it.tenant_id.as_str()).collect();
    if known.contains(&tenant) {
        return Ok(());
    }
    let why = format!("there is no tenant {tenant}, so no context was changed");
    let hint = format!("the tenants are {}", known.join(", "));
    Err(Failure::new(Exit::NotFound, why).with_hint(hint))
}

/// Asks with the host's key in that key's own tenant, which is the only one known to exist.
async fn list_tenants(
    app: &App,
    dir: &Path,
    mut connection: Connection,
) -> Result<Vec<TenantRecord>, Failure> {
    let key_file = dir.join(ADMIN_KEY);
    connection.tenant = Some(ServiceKey::read_private(&key_file)?.tenant);
    connection.service_account_key_file = Some(key_file);
    let mut contexts = Contexts::default();
    contexts.add("host", connection, OnNameClash::Replace)?;
    let settings = Settings::resolve(crate::cli::ConnectionOptions::default(), &contexts, None)?;
    let api = app.controlplane(&settings).await?;
    api.fetch_all(routes::tenants()).await
}
