//! Shows the caller's identity and explains the caller's permissions.

use std::collections::BTreeSet;

use axum::Json;
use axum::extract::Query;
use felix_auth::{
    Action, Lacks, NamePattern, Object, Permission, Permissions, Verdict, explain as judge,
};
use felix_client::raw::RawDescribe;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::caller::Caller;
use super::limits::ITEMS;
use super::refusal::Refusal;
use super::users::Via;

/// The most permissions that are listed.
const GRANTS: usize = 1_000;

/// The caller's identity and permissions.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Me {
    principal: String,
    tenant: String,
    #[schema(required)]
    name: Option<String>,
    roles: Vec<String>,
    #[schema(required)]
    actor: Option<String>,
    #[schema(required)]
    session: Option<String>,
    #[schema(required)]
    expires_at_ms: Option<u64>,
    via: Via,
    grants: Vec<Grant>,
    writable: bool,
    /// The namespace that the console shows when it opens.
    namespace: String,
    namespaces: BTreeSet<String>,
    actions: Vec<&'static str>,
    version: &'static str,
}

#[derive(Debug, Serialize, ToSchema)]
struct Grant {
    action: &'static str,
    object: String,
}

/// Asks whether the caller may perform an action on an object.
#[derive(Debug, Deserialize)]
pub(super) struct Question {
    action: String,
    object: String,
}

/// The answer to a [`Question`].
#[derive(Debug, PartialEq, Eq, Serialize, ToSchema)]
#[schema(as = Explanation)]
pub(super) struct Explained {
    allowed: bool,
    because: String,
    near: Vec<NearMiss>,
}

#[derive(Debug, PartialEq, Eq, Serialize, ToSchema)]
struct NearMiss {
    grant: String,
    lacks: &'static str,
}

/// Returns the identity in the caller's token, which a broker has accepted.
pub(super) async fn me(caller: Caller) -> Result<Json<Me>, Refusal> {
    let claims = caller.person.claims().await?;
    let namespaces = namespaces(&caller, &claims.permissions()).await?;
    let permissions = claims.permissions();
    let grants = permissions.grants().iter().take(GRANTS).map(|grant| Grant {
        action: grant.action.name(),
        object: grant.object.to_string(),
    });
    Ok(Json(Me {
        grants: grants.collect(),
        actor: claims.actor().map(str::to_owned),
        expires_at_ms: claims.expires_at_ms(),
        principal: claims.principal,
        tenant: claims.tenant,
        name: caller.person.name.clone(),
        roles: claims.roles,
        session: claims.session,
        via: caller.person.via,
        writable: caller.app.config.console_writes,
        namespace: caller.app.config.namespace.clone(),
        namespaces,
        actions: Action::ALL.iter().map(|action| action.name()).collect(),
        version: env!("CARGO_PKG_VERSION"),
    }))
}

/// Lists the namespaces that contain the caller's streams, appear in the caller's permissions, or are managed by
/// the caller.
async fn namespaces(
    caller: &Caller,
    permissions: &Permissions,
) -> Result<BTreeSet<String>, Refusal> {
    let own = &caller.app.config.namespace;
    let client = caller.client(own).await?;
    let every = RawDescribe {
        streams: None,
        want_shards: false,
    };
    let described = client.raw().describe(every).await?;
    let mut names: BTreeSet<String> = std::iter::once(own.clone()).collect();
    names.extend(
        described
            .streams
            .iter()
            .map(|stream| stream.namespace.as_str().to_owned()),
    );
    names.extend(
        permissions
            .grants()
            .iter()
            .filter_map(|grant| named(&grant.object)),
    );
    let console = &caller.app.console;
    if let Some(api) = caller.person.api(console).await? {
        match api.namespaces(console.tenant()).await {
            Ok(managed) => names.extend(
                managed
                    .iter()
                    .map(|space| space.namespace.as_ref().to_owned()),
            ),
            Err(failed) => {
                tracing::debug!(%failed, "could not list namespaces at the control plane")
            }
        }
    }
    Ok(names.into_iter().take(ITEMS as usize).collect())
}

/// The namespace that a permission names.
fn named(object: &Object) -> Option<String> {
    match object {
        Object::Namespace { namespace, .. }
        | Object::Stream { namespace, .. }
        | Object::Cache { namespace, .. }
        | Object::Group { namespace, .. } => match namespace {
            NamePattern::Exact(name) => Some(name.to_string()),
            NamePattern::Any | NamePattern::Prefix(_) => None,
        },
        Object::CacheKey { namespace, .. } => Some(namespace.to_string()),
        Object::Cluster
        | Object::Node(_)
        | Object::Tenant(_)
        | Object::Transaction { .. }
        | Object::KafkaGroup { .. } => None,
    }
}

/// Explains whether the caller may perform an action on an object.
pub(super) async fn explain(
    caller: Caller,
    Query(question): Query<Question>,
) -> Result<Json<Explained>, Refusal> {
    let permissions = caller.person.claims().await?.permissions();
    answer(&permissions, &question).map(Json)
}

fn answer(permissions: &Permissions, question: &Question) -> Result<Explained, Refusal> {
    let action: Action = question.action.parse().map_err(Refusal::invalid)?;
    let object: Object = question.object.parse().map_err(Refusal::invalid)?;
    let wanted = Permission::new(action, object).map_err(Refusal::invalid)?;
    let Some(resource) = wanted.object.as_resource() else {
        return Ok(of_many(permissions, &wanted));
    };
    let explanation = judge(permissions, wanted.action, &resource);
    let because = match &explanation.verdict {
        Verdict::Allowed { by } => allowed_by(by, action),
        Verdict::Restricted { would, by } => {
            let by: Vec<String> = by.iter().map(ToString::to_string).collect();
            format!(
                "{would} would allow it, but {} limits you to other groups of the stream",
                by.join(" and ")
            )
        }
        Verdict::OtherTenant => "The resource belongs to another tenant.".to_owned(),
        Verdict::Missing => format!("None of your permissions allows {action} on this resource."),
    };
    let near = explanation.near.iter().map(|miss| NearMiss {
        grant: miss.grant.to_string(),
        lacks: match miss.lacks {
            Lacks::Action => "is for another action",
            Lacks::Name => "is for other names",
            Lacks::Place => "is for another resource",
        },
    });
    Ok(Explained {
        allowed: explanation.is_allowed(),
        because,
        near: near.collect(),
    })
}

/// Explains whether an action is allowed on a wildcard pattern. A single permission must cover the whole pattern.
fn of_many(permissions: &Permissions, wanted: &Permission) -> Explained {
    let gives = |grant: &&Permission| {
        grant.action == wanted.action || wanted.action.implied_by().contains(&grant.action)
    };
    let grants = permissions.grants().iter().filter(gives);
    let holding = grants
        .clone()
        .find(|grant| grant.object.holds(&wanted.object));
    match holding {
        Some(grant) => Explained {
            allowed: true,
            because: allowed_by(grant, wanted.action),
            near: Vec::new(),
        },
        None => Explained {
            allowed: false,
            because: format!(
                "None of your permissions allows {} on everything that matches.",
                wanted.action
            ),
            near: grants
                .take(5)
                .map(|grant| NearMiss {
                    grant: grant.to_string(),
                    lacks: "does not cover the whole pattern",
                })
                .collect(),
        },
    }
}

fn allowed_by(grant: &Permission, action: Action) -> String {
    if grant.action == action {
        format!("Your permission {grant} allows it.")
    } else {
        format!("Your permission {grant} allows it, because that permission implies {action}.")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ask(action: &str, object: &str) -> Result<Explained, Refusal> {
        let rights = ["stream.publish:stream:t/ns/a", "cache.read:cache:t/ns/*"];
        let permissions = Permissions::compile_claim("t", rights);
        let question = Question {
            action: action.into(),
            object: object.into(),
        };
        answer(&permissions, &question)
    }

    #[test]
    fn an_explanation_names_the_deciding_permission_and_near_misses() {
        let yes = ask("cache.watch", "cache:t/ns/config").unwrap();
        assert!(yes.allowed && yes.because.contains("implies cache.watch"));
        let no = ask("stream.publish", "stream:t/ns/b").unwrap();
        assert!(!no.allowed);
        assert_eq!(
            no.near.first().map(|near| near.lacks),
            Some("is for other names")
        );
        assert!(!ask("stream.publish", "stream:t/ns/*").unwrap().allowed);
        assert!(ask("stream.publsh", "stream:t/ns/a").is_err());
    }
}
