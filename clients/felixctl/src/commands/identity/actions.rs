//! `rbac actions`: lists the actions that rules can allow. `docs/reference/permissions.md` is generated from it.

use felix_auth::{Action, Audience, Permission, TENANT_ADMIN_ROLE, expand, tenant_admin_policies};

use super::roles::READY;
use crate::commands::App;
use crate::exit::Failure;
use crate::output::row;

row! {
    struct Row {
        action: &'static str,
        objects: &'static [&'static str],
        meaning: &'static str => wide(),
        implied_by: Vec<&'static str> => wide(),
        roles: Vec<&'static str>,
    }
}

const CLUSTER: &str = "cluster:*";
const NODE: &str = "node:NAME";
const TENANT: &str = "tenant:T";
const NAMESPACE: &str = "namespace:T/NS";
const STREAM: &str = "stream:T/NS/STREAM";
const GROUP: &str = "group:T/NS/STREAM/GROUP";
const CACHE: &str = "cache:T/NS/CACHE";
const KEY: &str = "cache:T/NS/CACHE/KEY";
const TRANSACTION: &str = "transaction:T/ID";
const KAFKA_GROUP: &str = "kafka-group:T/GROUP";

pub(super) fn list(app: &App) -> Result<(), Failure> {
    let roles = roles();
    let rows = Action::ALL.iter().map(|action| {
        let allows = |held: &Action| held == action || action.implied_by().contains(held);
        let roles = roles.iter().filter(|(_, held)| held.iter().any(allows));
        Row {
            action: action.name(),
            objects: objects(*action),
            meaning: action.meaning(),
            implied_by: action.wider().map(Action::name).collect(),
            roles: roles.map(|(role, _)| *role).collect(),
        }
    });
    Ok(app.output.list("felixctl.rbac.actions/1", rows)?)
}

/// The built-in roles, with the actions that their tokens carry.
fn roles() -> Vec<(&'static str, Vec<Action>)> {
    let actions = |rules: &[Permission]| {
        expand(rules, Audience::ControlPlane)
            .iter()
            .map(|it| it.action)
            .collect()
    };
    let mut roles = READY
        .map(|role| {
            (
                role.name,
                [role.on_streams, role.on_caches, role.on_ids].concat(),
            )
        })
        .to_vec();
    roles.push((TENANT_ADMIN_ROLE, actions(&tenant_admin_policies("t"))));
    for (role, names) in felix_meta::installation::ROLES {
        roles.push((role, names.iter().flat_map(|name| name.parse()).collect()));
    }
    roles
}

pub(super) fn objects(action: Action) -> &'static [&'static str] {
    match action.name().split('.').next().unwrap_or_default() {
        _ if action.takes_keys() => &[CACHE, KEY],
        "cache" => &[CACHE],
        "group" => &[STREAM, GROUP],
        "ns" | "template" => &[NAMESPACE],
        "token" => &[TENANT],
        "transaction" => &[TRANSACTION],
        "kafka" if action == Action::KafkaAll || action == Action::KafkaDescribe => {
            &[STREAM, KAFKA_GROUP, TRANSACTION]
        }
        "kafka" if action == Action::KafkaRead || action == Action::KafkaDelete => {
            &[STREAM, KAFKA_GROUP]
        }
        "kafka" if action == Action::KafkaWrite => &[STREAM, TRANSACTION],
        "kafka" if action == Action::KafkaCreate => &[STREAM, TENANT],
        "kafka" if action == Action::KafkaIdempotentWrite => &[TENANT],
        "stream" | "kafka" => &[STREAM],
        "rbac" => &[TENANT, NAMESPACE, STREAM, CACHE],
        "tenant" | "audit" | "session" | "quota" => &[TENANT, CLUSTER],
        _ if action == Action::NodeManage => &[CLUSTER, NODE],
        _ => &[CLUSTER],
    }
}
