//! Defines the ready (built-in) roles, and checks that a role exists before it is assigned.

use felix_auth::Action;
use felix_controlplane_client::routes::TenantRoutes;
use felix_meta::{Policy, installation};
use felix_model::close_matches;

use crate::api::Api;
use crate::exit::{Exit, Failure};
use crate::output::Output;

/// A role's name, and what it allows on every stream, every cache and every transactional id of a tenant.
#[derive(Clone, Copy)]
pub(super) struct BuiltInRole {
    pub(super) name: &'static str,
    pub(super) on_streams: &'static [Action],
    pub(super) on_caches: &'static [Action],
    pub(super) on_ids: &'static [Action],
}

/// The built-in roles. `role:publisher` may not use transactional ids, because a publisher that used another
/// application's id would fence that application's producer.
pub(super) const READY: [BuiltInRole; 3] = [
    BuiltInRole {
        name: "role:publisher",
        on_streams: &[Action::StreamPublish],
        on_caches: &[],
        on_ids: &[],
    },
    BuiltInRole {
        name: "role:worker",
        on_streams: &[
            Action::StreamPublish,
            Action::StreamSubscribe,
            Action::GroupConsume,
        ],
        on_caches: &[Action::CacheRead, Action::CacheWrite],
        on_ids: &[Action::TransactionUse],
    },
    BuiltInRole {
        name: "role:viewer",
        on_streams: &[Action::StreamSubscribe],
        on_caches: &[Action::CacheRead],
        on_ids: &[],
    },
];

/// The roles that are defined in a tenant. A role counts as defined if it has rules or includes other roles.
pub(super) struct Roles {
    /// `None` if the caller may not list roles. In that case only the control plane checks the role.
    defined: Option<Vec<String>>,
    /// The roles that are defined by more than Kafka ACLs.
    native: Vec<String>,
    /// The roles that are assigned to a principal or included in a role.
    assigned: Vec<String>,
}

impl Roles {
    pub(super) async fn read(api: &Api, tenant: &TenantRoutes) -> Result<Self, Failure> {
        let rules = api.fetch_all(tenant.policies());
        let groupings = api.fetch_all(tenant.groupings());
        let (rules, groupings) = match tokio::try_join!(rules, groupings) {
            Err(failure) if failure.exit == Exit::Refused => {
                return Ok(Self {
                    defined: None,
                    native: Vec::new(),
                    assigned: Vec::new(),
                });
            }
            listed => listed?,
        };
        let holders = groupings.iter().map(|it| it.user.clone());
        let subjects = rules.iter().map(|it| it.subject.clone());
        let native = rules.iter().filter(|it| !it.action.starts_with("kafka."));
        let native = native.map(|it| it.subject.clone());
        Ok(Self {
            defined: Some(subjects.chain(holders.clone()).collect()),
            assigned: groupings.iter().map(|it| it.role.clone()).collect(),
            native: native.chain(holders).collect(),
        })
    }

    /// Refuses a role that is neither defined nor built in.
    pub(super) fn check(&self, role: &str) -> Result<(), Failure> {
        let Some(defined) = &self.defined else {
            return Ok(());
        };
        let ready = READY.map(|role| role.name);
        let mut known: Vec<&str> = defined.iter().map(String::as_str).chain(ready).collect();
        if known.contains(&role) {
            return Ok(());
        }
        if installation::ROLES.iter().any(|(name, _)| *name == role) {
            let hint = format!("run the command with `--tenant {}`", installation::TENANT);
            let message = format!("{role} is a role of the cluster, and not of this tenant");
            return Err(Failure::usage(message).with_hint(hint));
        }
        known.sort_unstable();
        known.dedup();
        let hint = format!(
            "use a built-in role ({}), or add rules for this role with `felixctl rbac policy add`",
            ready.join(", ")
        );
        Err(Failure::usage(format!("there is no role {role:?}"))
            .with_matches(close_matches(role, known))
            .with_hint(hint))
    }

    /// Writes the rules of a built-in role, unless the tenant has its own role of that name. Refuses if the role has
    /// holders but no rules, because somebody may have removed the rules to revoke them.
    pub(super) async fn define_if_ready(
        &self,
        output: Output,
        api: &Api,
        tenant: &str,
        role: &str,
    ) -> Result<(), Failure> {
        let is_undefined = |defined: &Vec<String>| defined.iter().all(|name| name != role);
        let ready = READY.into_iter().find(|built_in| built_in.name == role);
        let (
            Some(BuiltInRole {
                on_streams,
                on_caches,
                on_ids,
                ..
            }),
            true,
        ) = (ready, self.defined.as_ref().is_some_and(is_undefined))
        else {
            if ready.is_some() && self.defined.is_some() && is_undefined(&self.native) {
                output.warn(&format!(
                    "{role} allows only what its Kafka ACLs allow, because they were added before its first use. \
                     To get its built-in rights, delete the ACLs, assign the role again, and then add them back"
                ));
            }
            return Ok(());
        };
        if tenant == installation::TENANT {
            let roles = installation::ROLES.map(|(name, _)| name).join(", ");
            let message = format!(
                "{role} is for applications, but the tenant {tenant} is only for the cluster itself"
            );
            return Err(Failure::usage(message)
                .with_hint(format!("leave out --tenant, or give one of {roles}")));
        }
        if self.assigned.iter().any(|name| name == role) {
            let message = format!(
                "{role} has no rules, and writing its built-in ones would also give them to its earlier holders"
            );
            return Err(Failure::usage(message).with_hint(format!(
                "add rules with `felixctl rbac policy add`, or remove the holders that `felixctl rbac grouping ls --role {role}` shows"
            )));
        }
        let routes = felix_controlplane_client::routes::tenant(tenant);
        let add = |object: String, action: &Action| {
            api.call(routes.add_policy(&Policy {
                subject: role.to_owned(),
                object,
                action: action.to_string(),
            }))
        };
        for (kind, actions) in [("stream", on_streams), ("cache", on_caches)] {
            for action in actions {
                add(format!("{kind}:{tenant}/*/*"), action).await?;
            }
        }
        for action in on_ids {
            add(format!("transaction:{tenant}/*"), action).await?;
        }
        Ok(())
    }
}
