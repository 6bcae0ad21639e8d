//! `quota ls | usage | set | rm`.

use felix_controlplane_client::routes::TenantRoutes;
use felix_meta::QuotaLimits;
use felix_meta::http::QuotaItem;
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::tenant;
use crate::api::Api;
use crate::cli::{QuotaCommand, QuotaScope, QuotaSet};
use crate::commands::App;
use crate::confirm;
use crate::exit::{Exit, Failure};
use crate::output::{Field, Report, optional_field, show_bytes};
use crate::parse;

const FIELDS: &[Field] = &[
    Field::plain("scope"),
    Field::plain("name"),
    Field::shown("publish_bytes_per_second", show_bytes),
    Field::plain("publish_records_per_second"),
    Field::plain("subscriptions"),
    Field::plain("connections"),
    Field::shown("cache_bytes", show_bytes),
    Field::shown("stream_retention_bytes", show_bytes),
    optional_field!(QuotaLimits.topic_retention_seconds),
    optional_field!(QuotaLimits.counters),
    optional_field!(QuotaLimits.storage_bytes, shown(show_bytes)),
    optional_field!(QuotaLimits.shards),
];
const USAGE_FIELDS: &[Field] = &[
    Field::plain("scope"),
    Field::plain("name"),
    Field::shown("bytes", show_bytes),
    Field::shown("limit_bytes", show_bytes),
    Field::shown("disk_bytes", show_bytes),
    Field::shown("history_bytes", show_bytes),
    Field::shown("memory_bytes", show_bytes),
];
/// The value that removes a limit.
const NONE: &str = "none";

pub(in crate::commands) async fn run(app: &App, command: QuotaCommand) -> Result<(), Failure> {
    let (api, routes) = tenant(app).await?;
    match command {
        QuotaCommand::Ls => {
            let items = api
                .fetch_all(routes.quotas())
                .await?
                .into_iter()
                .map(Row::of);
            Ok(app
                .output
                .report(&Report::list("felixctl.quota.ls/1", FIELDS, items))?)
        }
        QuotaCommand::Usage => {
            let items = api.fetch_all(routes.storage()).await?;
            let report = Report::list("felixctl.quota.usage/1", USAGE_FIELDS, items);
            Ok(app.output.report(&report)?)
        }
        QuotaCommand::Set(set) => {
            let given = given(&set)?;
            let retention = given.get("stream_retention_bytes").and_then(Value::as_u64);
            let limits_storage = given.get("storage_bytes").is_some_and(Value::is_u64);
            let mut limits = held(api.fetch_all(routes.quotas()).await?, &set.scope);
            let before = limits.get("stream_retention_bytes").and_then(Value::as_u64);
            if let Some(bytes) = retention.filter(|bytes| before.is_none_or(|it| *bytes < it)) {
                let what = format!(
                    "the oldest records of every shard of {} that holds more than about {}",
                    name_of(&set.scope),
                    parse::show_size(bytes)
                );
                let asked = set.scope.of_namespace.as_deref().unwrap_or("tenant");
                confirm::destroy(&what, asked, set.yes.into())?;
            }
            limits.extend(given);
            let route = match (&set.scope.of_namespace, &set.scope.of_principal) {
                (Some(namespace), _) => routes.set_namespace_quota(namespace, &limits),
                (None, Some(principal)) => routes.set_principal_quota(principal, &limits),
                (None, None) => routes.set_quota(&limits),
            };
            api.call(route).await?;
            if limits_storage {
                check_storage(app, &api, &routes, &set.scope).await?;
            }
            if let Some(principal) = &set.scope.of_principal {
                check_principal(app, &api, &routes, principal).await;
            }
            Ok(app.output.say(&format!(
                "the limits of {} are set; brokers apply them within seconds",
                name_of(&set.scope)
            ))?)
        }
        QuotaCommand::Rm { scope, yes } => {
            let name = name_of(&scope);
            let asked = scope
                .of_namespace
                .as_deref()
                .or(scope.of_principal.as_deref())
                .unwrap_or("tenant");
            confirm::destroy(&format!("every limit of {name}"), asked, yes.into())?;
            let route = match (&scope.of_namespace, &scope.of_principal) {
                (Some(namespace), _) => routes.remove_namespace_quota(namespace),
                (None, Some(principal)) => routes.remove_principal_quota(principal),
                (None, None) => routes.remove_quota(),
            };
            api.call(route).await?;
            Ok(app
                .output
                .say(&format!("the limits of {name} are lifted"))?)
        }
    }
}

/// Warns if the scope's storage quota is used up already.
async fn check_storage(
    app: &App,
    api: &Api,
    routes: &TenantRoutes,
    scope: &QuotaScope,
) -> Result<(), Failure> {
    let items = api.fetch_all(routes.storage()).await?;
    let own = items.iter().find(|it| match &scope.of_namespace {
        Some(namespace) => it.scope == "namespace" && it.name == *namespace,
        None => it.scope == "tenant",
    });
    if let Some(own) = own
        && let Some(limit) = own.limit_bytes.filter(|limit| own.bytes >= *limit)
    {
        app.output.warn(&format!(
            "{} already stores {}, and the quota is {}, so its new records are refused",
            name_of(scope),
            parse::show_size(own.bytes),
            parse::show_size(limit)
        ));
    }
    Ok(())
}

/// Warns if the limits apply to nobody. The control plane accepts any id, because a principal may log in only later.
async fn check_principal(app: &App, api: &Api, routes: &TenantRoutes, id: &str) {
    // The id of an identity provider's user is a SHA-256 in hexadecimal.
    let is_user = id.len() == 64 && id.bytes().all(|it| it.is_ascii_hexdigit());
    if let Some(name) = id.strip_prefix("sa:") {
        let found = api.call(routes.account(name)).await;
        if found.is_err_and(|failure| failure.exit == Exit::NotFound) {
            app.output.warn(&format!(
                "there is no service account {name}, so these limits apply to nobody yet"
            ));
        }
    } else if id.starts_with("User:") || !(is_user || id.contains(':')) {
        let name = id.trim_start_matches("User:").trim_start_matches("sa:");
        app.output.warn(&format!(
            "{id} is not the id of a service account, a SCRAM user or a provider's user, so these limits apply \
             to none of them; did you mean sa:{name}?"
        ));
    }
}

fn name_of(scope: &QuotaScope) -> String {
    match (&scope.of_namespace, &scope.of_principal) {
        (Some(namespace), _) => format!("namespace {namespace}"),
        (None, Some(principal)) => format!("principal {principal}"),
        (None, None) => "the tenant".to_owned(),
    }
}

/// Limits that were given on the command line.
fn given(set: &QuotaSet) -> Result<Map<String, Value>, Failure> {
    let sizes = [
        ("publish_bytes_per_second", &set.publish_bytes_per_second),
        ("cache_bytes", &set.cache_bytes),
        ("stream_retention_bytes", &set.stream_retention_bytes),
        ("storage_bytes", &set.storage_bytes),
    ];
    let counts = [
        (
            "publish_records_per_second",
            &set.publish_records_per_second,
        ),
        ("subscriptions", &set.subscriptions),
        ("connections", &set.connections),
        ("counters", &set.counters),
        ("shards", &set.shards),
    ];
    let mut limits = Map::new();
    for (name, text) in sizes {
        if let Some(text) = text {
            let size = |text: &str| parse::size(text).map_err(|error| error.to_string());
            limits.insert(name.into(), limit(name, text, size)?);
        }
    }
    for (name, text) in counts {
        if let Some(text) = text {
            let count = |text: &str| {
                text.parse()
                    .map_err(|_| format!("{text:?} is not a number"))
            };
            limits.insert(name.into(), limit(name, text, count)?);
        }
    }
    if let Some(text) = &set.topic_retention {
        let seconds = |text: &str| {
            parse::duration(text)
                .map(|age| age.as_secs())
                .map_err(|error| error.to_string())
        };
        limits.insert(
            "topic_retention_seconds".into(),
            limit("topic_retention", text, seconds)?,
        );
    }
    if limits.is_empty() {
        return Err(Failure::usage("no limit was given"));
    }
    Ok(limits)
}

fn limit(
    name: &str,
    text: &str,
    read: impl Fn(&str) -> Result<u64, String>,
) -> Result<Value, Failure> {
    if text == NONE {
        return Ok(Value::Null);
    }
    let flag = name.replace('_', "-");
    let why = match read(text) {
        Ok(0) => format!("0 would allow nothing; `{NONE}` removes the limit"),
        Ok(limit) => return Ok(limit.into()),
        Err(why) => why,
    };
    Err(Failure::usage(format!("--{flag}: {why}")))
}

/// The scope's current limits, which are kept unless the command line changes them.
fn held(items: Vec<QuotaItem>, scope: &QuotaScope) -> Map<String, Value> {
    let (kind, name) = match (&scope.of_namespace, &scope.of_principal) {
        (Some(namespace), _) => ("namespace", Some(namespace)),
        (None, Some(principal)) => ("principal", Some(principal)),
        (None, None) => ("tenant", None),
    };
    let mut items = items.into_iter();
    let found = items.find(|it| it.scope == kind && name.is_none_or(|name| it.name == *name));
    match found.map(|it| json!(it.limits)) {
        Some(Value::Object(limits)) => limits,
        _ => Map::new(),
    }
}

#[derive(Serialize)]
struct Row {
    scope: String,
    name: String,
    #[serde(flatten)]
    limits: QuotaLimits,
}

impl Row {
    fn of(item: QuotaItem) -> Self {
        Self {
            scope: item.scope,
            name: item.name,
            limits: item.limits,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set() -> QuotaSet {
        QuotaSet {
            scope: QuotaScope::default(),
            publish_bytes_per_second: None,
            publish_records_per_second: None,
            subscriptions: None,
            connections: None,
            cache_bytes: None,
            counters: None,
            storage_bytes: None,
            shards: None,
            stream_retention_bytes: None,
            topic_retention: None,
            yes: false,
        }
    }

    #[test]
    fn a_limit_is_a_number_a_size_or_none() {
        let limits = given(&QuotaSet {
            publish_bytes_per_second: Some("10MiB".into()),
            connections: Some("none".into()),
            subscriptions: Some("7".into()),
            ..set()
        })
        .expect("limits");
        assert_eq!(limits["publish_bytes_per_second"], 10 << 20);
        assert_eq!(limits["connections"], Value::Null);
        assert_eq!(limits["subscriptions"], 7);
    }

    #[test]
    fn limits_that_are_not_given_are_kept() {
        let items = json!([
            {"scope": "tenant", "name": "dev", "limits": {"connections": 1}},
            {"scope": "namespace", "name": "dev", "limits": {"connections": 2}},
        ]);
        let items: Vec<QuotaItem> = serde_json::from_value(items).expect("items");
        let namespace = QuotaScope {
            of_namespace: Some("dev".into()),
            of_principal: None,
        };
        assert_eq!(held(items.clone(), &namespace)["connections"], 2);
        assert_eq!(held(items, &QuotaScope::default())["connections"], 1);
        assert!(held(Vec::new(), &namespace).is_empty());
    }

    #[test]
    fn missing_or_invalid_limits_are_refused() {
        assert!(given(&set()).is_err());
        let nonsense = given(&QuotaSet {
            connections: Some("many".into()),
            ..set()
        });
        assert!(
            nonsense
                .expect_err("no number")
                .message
                .contains("--connections")
        );
    }
}
