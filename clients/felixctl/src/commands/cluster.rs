//! `cluster`: sets up hosts through `felix-host`, and backs them up through `felix-backup`.

use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use felix_auth::Audience;
use felix_controlplane_client::routes;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{App, launch};
use crate::api::Api;
use crate::cli::{ClusterCommand, Connection, NewHost};
use crate::contexts::{Contexts, Taken, write_private};
use crate::exit::{Exit, Failure};
use crate::output::{Field, Report};
use crate::settings::Settings;

/// Only members of the control plane have this file.
const ADMIN_KEY: &str = "admin.key";
const FILE_BYTES_MAX: u64 = 64 * 1024;

pub(super) async fn run(app: &App, command: ClusterCommand) -> Result<(), Failure> {
    let json = app.output.is_json().then_some("--json");
    match command {
        ClusterCommand::Init(host) => {
            let mut program = launch::find("felix-host")?;
            let tenant = app.global.connection.tenant.iter();
            program
                .arg("init")
                .args(tenant.map(|tenant| format!("--tenant={tenant}")));
            set_up(app, program, &host).await
        }
        ClusterCommand::Join {
            member,
            join_token,
            host,
        } => {
            let mut program = launch::find("felix-host")?;
            program
                .args(["join", &member])
                .env("FELIX_JOIN_TOKEN", join_token);
            set_up(app, program, &host).await
        }
        ClusterCommand::Invite { replace, ttl } => invite(app, replace.as_deref(), ttl).await,
        ClusterCommand::Connect(host) => save_context(app, &host.dir),
        ClusterCommand::Finalize { dry_run } => {
            const FIELDS: &[Field] = &[
                Field::plain("dry_run"),
                Field::plain("enabled"),
                Field::plain("newly_enabled"),
                Field::plain("lacking"),
            ];
            let api = app.controlplane(&app.settings()?).await?;
            let answer = api.call(routes::finalize(&dry_run)).await?;
            Ok(app
                .output
                .report(&Report::one("felixctl.cluster.finalize/1", FIELDS, &answer))?)
        }
        ClusterCommand::Backup { to } => {
            let mut program = launch::connected(app, "felix-backup", Audience::ControlPlane)?;
            Err(launch::replace_process(
                program.args(json).args(["create", "--", &to]),
            ))
        }
        ClusterCommand::Restore {
            from,
            dry_run,
            host,
        } => {
            let mut program = launch::find("felix-backup")?;
            match dry_run {
                true => program.arg("verify"),
                false => program.args(["restore", "--dir"]).arg(host.dir),
            };
            Err(launch::replace_process(
                program.args(json).args(["--", &from]),
            ))
        }
    }
}

/// The routes of the `felix-host` at `host`, which accept the control plane's tokens.
pub(super) async fn host_api(app: &App, settings: &Settings, host: &str) -> Result<Api, Failure> {
    let token = app
        .tokens(settings, Audience::ControlPlane)?
        .token()
        .await?;
    let url = format!("https://{host}:8445");
    Api::new(
        &url,
        Some(token),
        &settings.controlplane_tls()?,
        app.timeout(),
        "the host",
    )
}

async fn invite(app: &App, replace: Option<&str>, ttl: Duration) -> Result<(), Failure> {
    let settings = app.settings()?;
    let url = reqwest::Url::parse(settings.controlplane_url()?)
        .ok()
        .filter(|url| url.scheme() == "https");
    let member = url
        .as_ref()
        .and_then(reqwest::Url::host_str)
        .ok_or_else(|| {
            Failure::usage("only a cluster made by `felixctl cluster init` can invite hosts")
        })?;
    let body = json!({ "replace": replace, "ttl_seconds": ttl.as_secs() });
    let api = host_api(app, &settings, member).await?;
    let answer = api.call(routes::host_invite(&body)).await?;
    if app.output.is_json() {
        const FIELDS: &[Field] = &[Field::plain("command")];
        return Ok(app.output.report(&Report::one(
            "felixctl.cluster.invite/1",
            FIELDS,
            &answer,
        ))?);
    }
    app.output
        .note("Run this as root on the new host. It works once.");
    let command = answer
        .get("command")
        .and_then(Value::as_str)
        .unwrap_or_default();
    Ok(app.output.text(&format!("{command}\n"))?)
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
    // The service must be able to read what is written.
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
        save_context(app, dir)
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

/// Copies the host's administrator key and authority beside the contexts, and selects a context with them.
fn save_context(app: &App, dir: &Path) -> Result<(), Failure> {
    let read = |name: &str| {
        crate::text::read(&dir.join(name), FILE_BYTES_MAX).map_err(|error| {
            Failure::failed(format!("{}: {error}", dir.join(name).display()))
                .with_hint("run this as root, on a host that is a member of the control plane")
        })
    };
    let host: Host = serde_json::from_str(&read("host.json")?)
        .map_err(|error| Failure::failed(format!("host.json: {error}")))?;
    let (file, context) = (
        std::path::absolute(app.config_file()?)?,
        format!("cluster-{}", host.name),
    );
    let beside = |name: &str| file.with_file_name(format!("{context}.{name}"));
    let address = if host.address.contains(':') {
        format!("[{}]", host.address)
    } else {
        host.address
    };
    let connection = Connection {
        brokers: Some(vec![format!("{address}:5000")]),
        tenant: Some(host.tenant),
        service_account_key_file: Some(beside(ADMIN_KEY)),
        controlplane_url: Some(format!("https://{address}:8443")),
        controlplane_ca_file: Some(beside("ca.pem")),
        ca_file: Some(beside("ca.pem")),
        server_name: Some("localhost".into()),
        ..Connection::default()
    };
    let mut contexts = Contexts::load(&file)?;
    // This also checks the name, before it is used in a path.
    contexts.add(&context, connection, Taken::Replace)?;
    contexts.select(&context)?;
    for name in [ADMIN_KEY, "ca.pem"] {
        write_private(&beside(name), read(name)?.as_bytes())?;
    }
    contexts.save(&file)?;
    Ok(app.output.say(&format!(
        "Context {context} is selected. It administers the cluster."
    ))?)
}
