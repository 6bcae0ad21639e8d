//! `felixctl install`: creates the first tenant, sample content and credentials through a bootstrap listener. It
//! does the setup of `felixctl dev` for servers that run as separate programs, as in `compose.yaml`.

use std::fs;
use std::io;
use std::path::Path;

use felix_controlplane_client::{Api, Bootstrap, CallFailed, TokenSource, routes};
use felix_meta::http::{DevTokenSpec, ServiceAccountSpec, ServiceKeySpec};
use felix_meta::record::Grouping;
use felix_model::TenantId;

use super::{certificates, seed};
use crate::api;
use crate::cli;
use crate::commands::App;
use crate::contexts::write_private;
use crate::exit::Failure;
use crate::secret::Secret;
use crate::trust::Tls;

/// The name of the service account that users of the installation share.
const ACCOUNT: &str = "felixctl";
/// The servers that get their own credential. These names are also the file names.
const NODES: [&str; 2] = ["broker", "kafka"];
/// The lifetime in seconds of the token that this command uses.
const TOKEN_SECONDS: u64 = 600;

/// Creates whatever is missing, so it is safe to run again.
///
/// # Errors
/// When the control plane refuses or cannot be reached, or a file cannot be written.
pub async fn run(app: &App, args: &cli::Install) -> Result<(), Failure> {
    let settings = app.settings()?;
    let url = settings.controlplane_url()?.to_owned();
    let secret = crate::text::read_secret(&args.bootstrap_token_file)
        .map_err(|error| failed(&args.bootstrap_token_file, &error))?;
    let token = first_token(&args.bootstrap_url, &secret).await?;
    let typed = Api::new(&url, TokenSource::fixed(&token))
        .map_err(|error| Failure::usage(error.to_string()))?;
    if !args.credentials_only {
        seed::content(&typed, if args.nodes >= 3 { 3 } else { 1 })
            .await
            .map_err(|error| Failure::failed(error.to_string()))?;
    }
    fs::create_dir_all(&args.directory).map_err(|error| failed(&args.directory, &error))?;
    certificates(&args.directory.join("tls"))
        .map_err(|error| Failure::failed(error.to_string()))?;
    let plain = api::Api::new(
        &url,
        Some(Secret::from(token)),
        &Tls::default(),
        app.timeout(),
        "the control plane",
    )?;
    let more = (2..=args.nodes).map(|number| format!("broker-{number}"));
    for node in NODES.map(str::to_owned).into_iter().chain(more) {
        credential(&plain, &args.directory, &node).await?;
    }
    account(&plain, &args.directory).await?;
    Ok(app.output.say(&format!(
        "tenant {}, namespace {}; the credentials for the broker, the Kafka listener and users are in {}",
        seed::TENANT,
        seed::NAMESPACE,
        args.directory.display()
    ))?)
}

/// Initialises the tenant if needed, and returns a token for its administrator.
async fn first_token(url: &str, secret: &str) -> Result<String, Failure> {
    let bootstrap =
        Bootstrap::new(url, secret).map_err(|error| Failure::usage(error.to_string()))?;
    let refused = |error: CallFailed| Failure::failed(format!("the bootstrap listener: {error}"));
    let tenant: TenantId = seed::TENANT
        .parse()
        .map_err(|error: felix_model::BadName| Failure::failed(error.to_string()))?;
    let mut spec = seed::initialize_spec();
    let user = format!("sa:{ACCOUNT}");
    spec.initial_admin_principals.push(user.clone());
    spec.groupings.push(Grouping {
        user,
        role: seed::OPERATOR_ROLE.to_owned(),
    });
    match bootstrap.initialize(&tenant, &spec).await {
        Ok(_) | Err(CallFailed::Refused { status: 409, .. }) => {}
        Err(error) => return Err(refused(error)),
    }
    let spec = DevTokenSpec {
        principal: seed::DEVELOPER.to_owned(),
        audience: Some("felix-controlplane".to_owned()),
        ttl_seconds: Some(TOKEN_SECONDS),
        ..DevTokenSpec::default()
    };
    let answer = bootstrap.dev_token(&tenant, &spec).await.map_err(refused)?;
    Ok(answer.felix_token)
}

/// Writes a server's token and refresh token. The server renews both files itself.
async fn credential(api: &api::Api, directory: &Path, node: &str) -> Result<(), Failure> {
    let refresh = directory.join(format!("{node}.refresh"));
    if refresh.exists() {
        return Ok(());
    }
    let answer = api
        .fetch_secret(routes::node_credential(node), "token")
        .await?;
    let token = directory.join(format!("{node}.token"));
    let missing = || Failure::failed("the control plane's answer has no refresh token");
    keep(&token, &answer.felix_token)?;
    keep(&refresh, &answer.refresh_token.ok_or_else(missing)?)
}

/// Creates the users' service account and saves its key.
async fn account(api: &api::Api, directory: &Path) -> Result<(), Failure> {
    let file = directory.join(format!("{ACCOUNT}.key"));
    if file.exists() {
        return Ok(());
    }
    let tenant = routes::tenant(seed::TENANT);
    let spec = ServiceAccountSpec {
        name: ACCOUNT.into(),
        display_name: Some("Users of this machine".into()),
    };
    api.call(tenant.create_account(&spec)).await?;
    let key = tenant.add_account_key(ACCOUNT, &ServiceKeySpec::default());
    let answer = api.fetch_secret(key, "key").await?;
    keep(&file, &answer.key.0)
}

fn keep(file: &Path, secret: &str) -> Result<(), Failure> {
    write_private(file, secret.as_bytes()).map_err(|error| failed(file, &error))
}

fn failed(file: &Path, error: &io::Error) -> Failure {
    Failure::failed(format!("{}: {error}", file.display()))
}
