//! `token show | decode | mint`.

mod claims;

use std::path::PathBuf;

use felix_auth::Audience;
use felix_controlplane_client::routes;
use felix_meta::http::DevTokenSpec;
use serde_json::Value;

pub(super) use self::claims::Claims;
use super::App;
use crate::api::Api;
use crate::cli::{TokenCommand, TokenMint};
use crate::credentials::now_seconds;
use crate::exit::Failure;
use crate::output::row;
use crate::parse::show_time;
use crate::settings::TOKEN_BYTES_MAX;
use crate::text;
use crate::trust::Tls;

/// A minted token's lifetime in seconds.
const MINTED_SECONDS: u64 = 86_400;

pub(super) async fn run(app: &App, command: TokenCommand) -> Result<(), Failure> {
    match command {
        TokenCommand::Show { controlplane } => {
            let audience = match controlplane {
                true => Audience::ControlPlane,
                false => Audience::Broker,
            };
            let token = app.tokens(&app.settings()?, audience)?.token().await?;
            if app.output.is_json() {
                row! { struct Row<'a> { token: &'a str, audience: &'a str } }
                let shown = Row {
                    token: token.reveal(),
                    audience: audience.name(),
                };
                return Ok(app.output.one("felixctl.token.show/1", &shown)?);
            }
            Ok(app.output.text(&format!("{}\n", token.reveal()))?)
        }
        TokenCommand::Decode { jwt } => {
            let token = match jwt {
                Some(jwt) => jwt.into(),
                None => {
                    app.tokens(&app.settings()?, Audience::Broker)?
                        .token()
                        .await?
                }
            };
            show(app, &Claims::decode(token.reveal())?)
        }
        TokenCommand::Mint(mint) => mint_token(app, &mint).await,
    }
}

fn show(app: &App, claims: &Claims) -> Result<(), Failure> {
    row! {
        struct Row<'a> {
            subject: &'a Value,
            tenant: &'a Value,
            audience: &'a Value,
            issued_at: Option<String>,
            expires_at: Option<String>,
            expired: bool,
            loopback_only: &'a Value,
            actor: Option<&'a str>,
            key_id: &'a Value,
            algorithm: &'a Value,
            issuer: &'a Value,
            permissions: Vec<&'a str>,
        }
    }
    let time = |seconds: i64| show_time(seconds.saturating_mul(1_000));
    let decoded = Row {
        subject: &claims.body.subject,
        tenant: &claims.body.tenant,
        audience: &claims.body.audience,
        issued_at: claims.body.issued_at.map(time),
        expires_at: claims.expires_at().map(time),
        expired: claims.expired(now_seconds()),
        loopback_only: &claims.body.loopback_only,
        actor: claims.actor(),
        key_id: &claims.header.key_id,
        algorithm: &claims.header.algorithm,
        issuer: &claims.body.issuer,
        permissions: claims.permissions().collect(),
    };
    app.output.one("felixctl.token.decode/1", &decoded)?;
    Ok(app.output.say("the signature was not checked")?)
}

async fn mint_token(app: &App, mint: &TokenMint) -> Result<(), Failure> {
    let settings = app.settings()?;
    let node = DevNode::find(app, mint)?;
    let secret = text::read(&node.secret_file, TOKEN_BYTES_MAX).map_err(|error| {
        Failure::usage(format!(
            "the bootstrap secret {} cannot be read: {error}",
            node.secret_file.display()
        ))
        .with_hint("minting needs a node that `felixctl dev` started on this machine")
    })?;
    let api = Api::new(
        &node.url,
        None,
        &Tls::default(),
        app.timeout(),
        "the bootstrap listener",
    )?
    .with_header("x-felix-bootstrap-token", secret.trim())?;
    let spec = DevTokenSpec {
        principal: mint.principal.clone(),
        permissions: mint.permissions.clone(),
        audience: Some(mint.audience.clone()),
        ttl_seconds: Some(MINTED_SECONDS),
        ..DevTokenSpec::default()
    };
    let route = routes::dev_token(settings.tenant()?, &spec);
    let answer = api.fetch_secret(route, "token").await?;
    let token = answer.felix_token;
    row! { struct Row { token: String, expires_in_seconds: u64 } }
    if app.output.is_json() {
        let minted = Row {
            token,
            expires_in_seconds: answer.expires_in,
        };
        return Ok(app.output.one("felixctl.token.mint/1", &minted)?);
    }
    Ok(app.output.text(&format!("{token}\n"))?)
}

/// The URL and the secret file of a development node's bootstrap listener.
struct DevNode {
    url: String,
    secret_file: PathBuf,
}

impl DevNode {
    fn find(app: &App, mint: &TokenMint) -> Result<Self, Failure> {
        if let (Some(url), Some(file)) = (&mint.bootstrap_url, &mint.bootstrap_token_file) {
            return Ok(Self {
                url: url.clone(),
                secret_file: file.clone(),
            });
        }
        let directory = match &mint.data_dir {
            Some(directory) => directory.clone(),
            None => app.surroundings.dev_dir()?,
        };
        let file = directory.join(crate::dev::BOOTSTRAP_URL_FILE);
        let url = match &mint.bootstrap_url {
            Some(url) => url.clone(),
            None => text::read(&file, TOKEN_BYTES_MAX)
                .map_err(|error| {
                    Failure::usage(format!("{} cannot be read: {error}", file.display()))
                        .with_hint("is `felixctl dev` running? name its directory with --data-dir")
                })?
                .trim()
                .to_owned(),
        };
        let secret_file = mint
            .bootstrap_token_file
            .clone()
            .unwrap_or_else(|| directory.join(crate::dev::BOOTSTRAP_SECRET_FILE));
        Ok(Self { url, secret_file })
    }
}
