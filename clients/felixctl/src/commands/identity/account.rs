//! `service-account create | ls | show | disable | enable | rm` and `service-account key`.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use felix_controlplane_client::routes::TenantRoutes;
use felix_meta::Grouping;
use felix_meta::http::{
    ScramItem, ServiceAccountItem, ServiceAccountPatch, ServiceAccountSpec, ServiceKeyAnswer,
    ServiceKeyItem, ServiceKeySpec,
};
use felix_model::TimeMs;
use serde::Deserialize as _;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::grant_check::check_role;
use super::roles::Roles;
use super::tenant;
use crate::api::{Api, Created};
use crate::cli::{AccountCommand, AccountCreate, NewKey, ServiceKeyCommand};
use crate::commands::{App, credentials_file};
use crate::confirm;
use crate::credentials::now_seconds;
use crate::exit::{Exit, Failure};
use crate::output::{Field, Report, optional_field, row, show_ms};

const FIELDS: &[Field] = &[
    Field::plain("name"),
    Field::plain("principal_id"),
    Field::plain("display_name"),
    Field::plain("disabled"),
    Field::shown("keys", |keys| {
        listed(keys, |it: &ServiceKeyItem| &it.key_id)
    }),
    optional_field!(ServiceAccountItem.scram, shown(show_mechanisms)),
];

row! {
    struct KeyRow<'a> {
        name: &'a str,
        principal_id: String,
        key_id: &'a str,
        key: Option<String>,
        file: Option<&'a Path>,
        expires_at_ms: Option<TimeMs> => format(show_ms),
    }
}

fn show_mechanisms(passwords: &Value) -> String {
    listed(passwords, |password: &ScramItem| &password.mechanism)
}

pub(in crate::commands) async fn run(app: &App, command: AccountCommand) -> Result<(), Failure> {
    let (api, routes) = tenant(app).await?;
    let set_disabled = |name: &str, disabled| {
        api.call(routes.update_account(name, &ServiceAccountPatch { disabled }))
    };
    match command {
        AccountCommand::Ls => {
            let items = api.fetch_all(routes.accounts()).await?;
            Ok(app.output.report(&Report::list(
                "felixctl.service-account.ls/1",
                FIELDS,
                items,
            ))?)
        }
        AccountCommand::Show { name } => {
            let found = api.fetch(routes.account(&name)).await?;
            Ok(app.output.report(&Report::one(
                "felixctl.service-account.show/1",
                FIELDS,
                &found,
            ))?)
        }
        AccountCommand::Create(create) => make(app, &api, &routes, &create).await,
        AccountCommand::Disable { name, yes } => {
            let what = format!("the sessions of service account {name}");
            confirm::destroy(&what, &name, yes.into())?;
            set_disabled(&name, true).await?;
            Ok(app
                .output
                .say(&format!("service account {name} is disabled"))?)
        }
        AccountCommand::Enable { name } => {
            set_disabled(&name, false).await?;
            Ok(app
                .output
                .say(&format!("service account {name} is enabled"))?)
        }
        AccountCommand::Rm { name, yes } => {
            api.call(routes.account(&name)).await?;
            let what = format!("service account {name} with its keys and sessions");
            confirm::destroy(&what, &name, yes.into())?;
            api.call(routes.delete_account(&name)).await?;
            Ok(app
                .output
                .say(&format!("service account {name} is removed"))?)
        }
        AccountCommand::Key(ServiceKeyCommand::Add { name, key }) => {
            let issued = save_key(
                app,
                &api,
                &key,
                ask_key(&api, &routes, &name, key.expires_in),
            )
            .await?;
            show_key(app, &name, &key, &issued)
        }
        AccountCommand::Key(ServiceKeyCommand::Rm { name, key_id, yes }) => {
            let what = format!("key {key_id} of service account {name} and its sessions");
            confirm::destroy(&what, &key_id, yes.into())?;
            api.call(routes.remove_account_key(&name, &key_id)).await?;
            Ok(app.output.say(&format!("key {key_id} is removed"))?)
        }
    }
}

async fn make(
    app: &App,
    api: &Api,
    routes: &TenantRoutes,
    create: &AccountCreate,
) -> Result<(), Failure> {
    let name = &create.name;
    let spec = ServiceAccountSpec {
        name: name.clone(),
        display_name: create.display_name.clone(),
    };
    let grouping = |role: &String| Grouping {
        user: principal(name),
        role: role.clone(),
    };
    let settings = app.settings()?;
    let roles = Roles::read(api, routes).await?;
    create.roles.iter().try_for_each(|role| roles.check(role))?;
    let mut created = Created::Unchanged;
    let issued = save_key(app, api, &create.key, async {
        (created, _) = api.make(routes.create_account(&spec)).await?;
        // Refuse an existing account, because the new credentials file would get all the rights that the account
        // already has.
        if created != Created::New && create.key.credentials.is_some() {
            let hint = format!("to get another credentials file for this account, run `felixctl service-account key add {name} --credentials FILE`");
            let message = format!("service account {name} exists already");
            return Err(Failure::new(Exit::Conflict, message).with_hint(hint));
        }
        for role in &create.roles {
            roles.define_if_ready(app.output, api, settings.tenant()?, role).await?;
            api.call(routes.add_grouping(&grouping(role))).await?;
            check_role(app.output, api, routes, role).await;
        }
        ask_key(api, routes, name, create.key.expires_in).await
    })
    .await;
    if issued.is_err() && created == Created::New {
        for role in &create.roles {
            // Ignore errors, because some of the roles may not have been assigned.
            let _ = api.call(routes.remove_grouping(&grouping(role))).await;
        }
        if api.call(routes.delete_account(name)).await.is_err() {
            app.output.warn(&format!("service account {name} is incomplete; remove it with `felixctl service-account rm {name}`"));
        }
    }
    let issued = issued?;
    let principal = principal(name);
    if created == Created::New {
        app.output.say(&format!(
            "service account {name} is created; its principal is {principal}"
        ))?;
        if create.roles.is_empty() {
            app.output.note(
                "It can do nothing until it has a role or a rule; see `felixctl rbac --help`.",
            );
        }
    } else {
        app.output.say(&format!(
            "service account {name} has another key; its principal is {principal}"
        ))?;
        app.output.warn(&format!(
            "{name} existed already, so it keeps its other keys and roles, and a disabled account stays disabled"
        ));
    }
    show_key(app, name, &create.key, &issued)
}

/// Issues a key, and saves it to the file named by `--out` or `--credentials`, if any. The file is created first, so
/// that no key is issued if the file cannot be created.
async fn save_key(
    app: &App,
    api: &Api,
    wanted: &NewKey,
    issue: impl Future<Output = Result<ServiceKeyAnswer, Failure>>,
) -> Result<ServiceKeyAnswer, Failure> {
    let credentials = match wanted.credentials {
        Some(_) => Some(Box::pin(credentials_file::describe(&app.settings()?, api)).await?),
        None => None,
    };
    let file = key_file(wanted).map(reserve).transpose()?;
    let issued = Box::pin(issue).await;
    match (file, key_file(wanted), &issued) {
        (Some(mut file), Some(_), Ok(issued)) => {
            let text = match credentials {
                Some(mut credentials) => {
                    credentials.key.clone_from(&issued.key.0);
                    credentials.to_text()
                }
                None => format!("{}\n", issued.key.0),
            };
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
        }
        (Some(_), Some(path), Err(_)) => {
            // Remove the empty file, but report the original error.
            let _ = fs::remove_file(path);
        }
        _ => {}
    }
    issued
}

fn key_file(wanted: &NewKey) -> Option<&Path> {
    wanted.out.as_deref().or(wanted.credentials.as_deref())
}

async fn ask_key(
    api: &Api,
    routes: &TenantRoutes,
    name: &str,
    expires_in: Option<Duration>,
) -> Result<ServiceKeyAnswer, Failure> {
    let expires = expires_in.map(|life| now_seconds().saturating_add(life.as_secs()));
    let expires_at_ms = expires.map(|seconds| TimeMs(seconds.saturating_mul(1_000)));
    let route = routes.add_account_key(name, &ServiceKeySpec { expires_at_ms });
    // The parser's error could quote the key, so do not show it.
    api.fetch_secret(route, "key").await
}

/// A new file that only its owner may read.
fn reserve(path: &Path) -> Result<fs::File, Failure> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options.open(path).map_err(|error| {
        let exit = if error.kind() == std::io::ErrorKind::AlreadyExists {
            Exit::Conflict
        } else {
            Exit::Failed
        };
        Failure::new(exit, format!("cannot create {}: {error}", path.display()))
    })
}

fn show_key(
    app: &App,
    name: &str,
    wanted: &NewKey,
    issued: &ServiceKeyAnswer,
) -> Result<(), Failure> {
    let shown = key_file(wanted).is_none().then(|| issued.key.0.clone());
    if shown.is_some() {
        app.output
            .say("this is the only time that the key is shown; keep it where only the workload can read it")?;
    }
    let document = KeyRow {
        name,
        principal_id: principal(name),
        key_id: &issued.key_id,
        key: shown,
        file: key_file(wanted),
        expires_at_ms: issued.expires_at_ms,
    };
    Ok(app
        .output
        .one("felixctl.service-account.key/1", &document)?)
}

fn principal(name: &str) -> String {
    format!("sa:{name}")
}

/// Shows one field of each credential.
fn listed<T: DeserializeOwned>(credentials: &Value, field: fn(&T) -> &str) -> String {
    let credentials = Vec::<T>::deserialize(credentials).unwrap_or_default();
    let ids: Vec<&str> = credentials.iter().map(field).collect();
    if ids.is_empty() {
        "none".into()
    } else {
        ids.join(", ")
    }
}
