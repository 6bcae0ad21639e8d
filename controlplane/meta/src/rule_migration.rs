//! Migrates the rules that were written while `stream.subscribe` also allowed `group.consume`.
//!
//! The migration adds one rule at a time, and ends with an audit record. Older releases can read both events. Until that
//! record, tokens get the missing rules from [`TenantEntry::implied_rules`], so an interruption changes no one's rights.

use felix_model::{TenantId, TimeMs};

use crate::audit::AuditRecord;
use crate::catalogue::{Catalogue, TenantEntry};
use crate::cluster::SAFE_DEFAULTS;
use crate::decide::{Decision, Refused};
use crate::event::Event;
use crate::record::Policy;

/// The audited action that ends a tenant's migration.
pub(crate) const RULES_MIGRATED: &str = "rules_migrated";

const VIEWER_ROLE: &str = "role:viewer";
const SUBSCRIBE: &str = "stream.subscribe";

/// One step of the migration of a tenant's rules. It has no effect once the migration has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RuleMigration {
    /// Store one of the [`TenantEntry::implied_rules`].
    Add(Policy),
    /// End the migration at this time.
    End(TimeMs),
}

impl Policy {
    /// Whether the rule's meaning depends on the migration.
    #[must_use]
    pub fn is_subscription(&self) -> bool {
        self.action == SUBSCRIBE && self.object.starts_with("stream:")
    }

    fn with_action(&self, action: &str) -> Self {
        Self {
            action: action.to_owned(),
            ..self.clone()
        }
    }
}

impl TenantEntry {
    /// Whether the tenant has a rule whose meaning the migration has yet to settle.
    #[must_use]
    pub fn needs_rule_migration(&self) -> bool {
        !self.rules_migrated && self.policies.iter().any(Policy::is_subscription)
    }

    /// The `group.consume` rules that apply although they are not stored yet.
    #[must_use]
    pub fn implied_rules(&self) -> Vec<Policy> {
        if !self.needs_rule_migration() {
            return Vec::new();
        }
        let only_reads = self.has_built_in_viewer();
        self.policies
            .iter()
            .filter(|rule| rule.is_subscription() && !(only_reads && rule.subject == VIEWER_ROLE))
            .map(|rule| rule.with_action("group.consume"))
            .collect()
    }

    /// Whether `role:viewer` has just its built-in rules, and includes no other role.
    fn has_built_in_viewer(&self) -> bool {
        let rules = self.policies.iter().filter(|it| it.subject == VIEWER_ROLE);
        let rules: Vec<&Policy> = rules.collect();
        let allows_everywhere = |action: &str| {
            let mut rules = rules.iter();
            rules.any(|rule| rule.action == action && rule.object.ends_with("/*/*"))
        };
        rules.len() == 2
            && allows_everywhere(SUBSCRIBE)
            && allows_everywhere("cache.read")
            && self.groupings.iter().all(|it| it.user != VIEWER_ROLE)
    }
}

impl Catalogue {
    pub(crate) fn migrate_rules(
        &self,
        tenant: &TenantId,
        step: &RuleMigration,
    ) -> Result<Decision, Refused> {
        let entry = self.find_tenant(tenant.as_str())?;
        if entry.rules_migrated || self.cluster.awaits_finalize(SAFE_DEFAULTS) {
            return Ok(Decision::Unchanged);
        }
        let is_missing = |rule: &Policy| {
            entry.policies.contains(&rule.with_action(SUBSCRIBE)) && !entry.policies.contains(rule)
        };
        Ok(match step {
            // The limit on rules does not apply, because the subject already has this right.
            RuleMigration::Add(rule) if is_missing(rule) => Decision::Change(Event::PolicyAdded {
                tenant_id: tenant.clone(),
                policy: rule.clone(),
            }),
            RuleMigration::Add(_) => Decision::Unchanged,
            RuleMigration::End(now) => Decision::Change(Event::Audited {
                tenant_id: Some(tenant.clone()),
                records: vec![AuditRecord {
                    what: RULES_MIGRATED.to_owned(),
                    principal: String::new(),
                    from: String::new(),
                    reason: "stream.subscribe does not include group.consume".to_owned(),
                    request: String::new(),
                    count: 1,
                    first_ms: *now,
                    last_ms: *now,
                }],
            }),
        })
    }
}
