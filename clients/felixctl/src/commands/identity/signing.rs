//! `keys ls | stage | activate | retire | rotate`.

use std::time::Duration;

use felix_controlplane_client::routes::{Route, TenantRoutes};
use felix_meta::http::SigningKeys;
use serde::Serialize;

use super::tenant;
use crate::api::Api;
use crate::cli::KeysCommand;
use crate::commands::App;
use crate::confirm;
use crate::exit::Failure;
use crate::output::row;

row! { struct Row<'a> { kid: &'a str, state: KeyState } }

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum KeyState {
    Signs,
    Verifies,
}

pub(in crate::commands) async fn run(app: &App, command: KeysCommand) -> Result<(), Failure> {
    let (api, routes) = tenant(app).await?;
    match command {
        KeysCommand::Ls => show(app, &keys(&api, routes.signing_keys()).await?),
        KeysCommand::Stage => {
            let (staged, keys) = stage(&api, &routes).await?;
            app.output.say(&format!(
                "key {staged} is staged; activate it to start signing"
            ))?;
            show(app, &keys)
        }
        KeysCommand::Activate { kid } => {
            let keys = keys(&api, routes.activate_key(&kid)).await?;
            app.output
                .say(&format!("key {kid} is now the signing key"))?;
            show(app, &keys)
        }
        KeysCommand::Retire { kid, yes } => {
            let what = format!("key {kid} and revokes every token it signed");
            confirm::destroy(&what, &kid, yes.into())?;
            api.call(routes.retire_key(&kid)).await?;
            Ok(app.output.say(&format!("key {kid} is retired"))?)
        }
        KeysCommand::Rotate {
            emergency: true,
            yes,
            ..
        } => emergency(app, &api, &routes, yes).await,
        KeysCommand::Rotate { settle, .. } => rotate(app, &api, &routes, settle).await,
    }
}

async fn rotate(
    app: &App,
    api: &Api,
    routes: &TenantRoutes,
    settle: Duration,
) -> Result<(), Failure> {
    let old = keys(api, routes.signing_keys()).await?.current;
    let (staged, _) = stage(api, routes).await?;
    app.output.say(&format!(
        "key {staged} is staged; it starts signing in {} s, once every broker knows it",
        settle.as_secs()
    ))?;
    tokio::time::sleep(settle).await;
    let keys = keys(api, routes.activate_key(&staged)).await?;
    app.output.say(&format!(
        "key {staged} is now the signing key; run `felixctl keys retire {old}` once the last token of {old} has expired"
    ))?;
    show(app, &keys)
}

/// Replaces all keys without waiting, so that a stolen key stops working at once.
async fn emergency(app: &App, api: &Api, routes: &TenantRoutes, yes: bool) -> Result<(), Failure> {
    let settings = app.settings()?;
    let tenant = settings.tenant()?;
    let what = format!("every token of tenant {tenant} that was issued until now");
    confirm::destroy(&what, tenant, yes.into())?;
    let keys = keys(api, routes.replace_keys()).await?;
    app.output.say(&format!(
        "key {} replaced all other keys; sessions renew automatically, and other tokens must be reissued",
        keys.current
    ))?;
    show(app, &keys)
}

/// Stages a key, and finds its id by comparing the keys before and after.
async fn stage(api: &Api, routes: &TenantRoutes) -> Result<(String, SigningKeys), Failure> {
    let before = keys(api, routes.signing_keys()).await?;
    let after = keys(api, routes.stage_key()).await?;
    let staged = after
        .verifying
        .iter()
        .find(|kid| !before.verifying.contains(kid))
        .cloned()
        .ok_or_else(|| Failure::failed("the control plane staged no key"))?;
    Ok((staged, after))
}

async fn keys(api: &Api, route: Route<SigningKeys>) -> Result<SigningKeys, Failure> {
    api.fetch(route).await
}

fn show(app: &App, keys: &SigningKeys) -> Result<(), Failure> {
    let items = keys.verifying.iter().map(|kid| {
        let state = if *kid == keys.current {
            KeyState::Signs
        } else {
            KeyState::Verifies
        };
        Row { kid, state }
    });
    Ok(app.output.list("felixctl.keys.ls/1", items)?)
}
