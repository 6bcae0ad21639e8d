//! The actions that a permission can allow.

use std::fmt;
use std::str::FromStr;

macro_rules! actions {
    ($($(#[doc = $doc:literal])* $variant:ident = $name:literal,)*) => {
        /// One action of the permission grammar.
        ///
        /// Tokens spell it with a dot, as in `stream.publish`. An unknown action is ignored in a token, but refused in
        /// a new rule.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Action {
            $($(#[doc = $doc])* $variant,)*
        }

        impl Action {
            /// Every action this build knows, in a fixed order.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)*];

            /// The spelling used in tokens and rules.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            /// One sentence for help and the manual.
            #[must_use]
            pub const fn meaning(self) -> &'static str {
                match self { $(Self::$variant => concat!($($doc),*).trim_ascii(),)* }
            }
        }
    };
}

actions! {
    /// Append to a stream. List its schedules, add some, and run, replace or cancel your own.
    StreamPublish = "stream.publish",
    /// Read a stream, live or from history. See its consumer groups, without changing them.
    StreamSubscribe = "stream.subscribe",
    /// Move the start of a stream forward.
    StreamTrim = "stream.trim",
    /// Create, change and delete streams.
    StreamManage = "stream.manage",
    /// Read values and counters of a cache.
    CacheRead = "cache.read",
    /// Write values of a cache.
    CacheWrite = "cache.write",
    /// Watch a cache for changes.
    CacheWatch = "cache.watch",
    /// Add to counters of a cache.
    CounterAdd = "counter.add",
    /// Create, change and delete caches.
    CacheManage = "cache.manage",
    /// Join a consumer group, claim and acknowledge its records, commit its offsets, and describe it.
    GroupConsume = "group.consume",
    /// Seek, redrive, discard and delete consumer groups. On a stream, also change the schedules that others added.
    GroupManage = "group.manage",
    /// Create and delete namespaces.
    NamespaceManage = "ns.manage",
    /// Create and delete tenants. On one tenant, manage everything inside it.
    TenantManage = "tenant.manage",
    /// List roles and rules.
    RbacView = "rbac.view",
    /// Write rules.
    RbacPolicyManage = "rbac.policy.manage",
    /// Give roles to principals.
    RbacAssignmentManage = "rbac.assignment.manage",
    /// Follow the catalogue and look at nodes.
    NodeView = "node.view",
    /// Register and operate nodes.
    NodeManage = "node.manage",
    /// Act for another principal.
    TokenDelegate = "token.delegate",
    /// Read the audit log.
    AuditView = "audit.view",
    /// List and end sessions, and revoke.
    SessionManage = "session.manage",
    /// Set quotas.
    QuotaManage = "quota.manage",
    /// Open rooms from a namespace's templates. The caller also needs a right on the room itself.
    TemplateUse = "template.use",
    /// Download every shard and the ledger, with every tenant's signing keys.
    BackupCreate = "backup.create",
    /// Run, list and abort the transactions of a transactional id. Taking an id fences its previous user.
    TransactionUse = "transaction.use",
    /// Kafka's `All`: every action whose name begins with `kafka.`.
    KafkaAll = "kafka.all",
    /// Kafka's `Read`: read a stream, without any of its groups; or join a Kafka group and commit its offsets.
    KafkaRead = "kafka.read",
    /// Kafka's `Write`: append to a stream, or use a transactional id.
    KafkaWrite = "kafka.write",
    /// Kafka's `Create`: create a stream. On a tenant, create any stream.
    KafkaCreate = "kafka.create",
    /// Kafka's `Delete`: trim or delete a stream; or delete a Kafka group or its offsets.
    KafkaDelete = "kafka.delete",
    /// Kafka's `Alter`: add shards to a stream.
    KafkaAlter = "kafka.alter",
    /// Kafka's `Describe`: see a stream or a Kafka group, with its offsets.
    KafkaDescribe = "kafka.describe",
    /// Kafka's `DescribeConfigs`: read a stream's topic settings.
    KafkaDescribeConfigs = "kafka.describe_configs",
    /// Kafka's `AlterConfigs`: change a stream's topic settings.
    KafkaAlterConfigs = "kafka.alter_configs",
    /// Kafka's `IdempotentWrite`. It adds nothing, because every producer may be idempotent.
    KafkaIdempotentWrite = "kafka.idempotent_write",
}

impl Action {
    /// The older, wider actions that allow this one over the same object.
    ///
    /// Tokens that were minted before the narrower actions existed therefore keep working.
    #[must_use]
    pub const fn implied_by(self) -> &'static [Self] {
        match self {
            Self::CacheWatch => &[Self::CacheRead],
            Self::CounterAdd => &[Self::CacheWrite],
            Self::GroupManage => &[Self::StreamManage],
            Self::TemplateUse => &[Self::NamespaceManage],
            Self::StreamPublish
            | Self::StreamSubscribe
            | Self::StreamTrim
            | Self::StreamManage
            | Self::CacheRead
            | Self::CacheWrite
            | Self::CacheManage
            | Self::GroupConsume
            | Self::NamespaceManage
            | Self::TenantManage
            | Self::RbacView
            | Self::RbacPolicyManage
            | Self::RbacAssignmentManage
            | Self::NodeView
            | Self::NodeManage
            | Self::TokenDelegate
            | Self::AuditView
            | Self::SessionManage
            | Self::QuotaManage
            | Self::BackupCreate
            | Self::TransactionUse
            | Self::KafkaAll
            | Self::KafkaRead
            | Self::KafkaWrite
            | Self::KafkaCreate
            | Self::KafkaDelete
            | Self::KafkaAlter
            | Self::KafkaDescribe
            | Self::KafkaDescribeConfigs
            | Self::KafkaAlterConfigs
            | Self::KafkaIdempotentWrite => &[],
        }
    }

    /// The Kafka operations that allow this action over the same object.
    ///
    /// Unlike the actions of [`Self::implied_by`], these cannot be narrowed to this action. For example, narrowing
    /// `kafka.read` to `stream.subscribe` would add the stream's entity state, which `kafka.read` does not allow.
    #[must_use]
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "no Kafka operation allows the other actions"
    )]
    pub const fn implied_by_kafka(self) -> &'static [Self] {
        match self {
            Self::StreamSubscribe => &[Self::KafkaRead, Self::KafkaAll],
            Self::StreamPublish | Self::TransactionUse => &[Self::KafkaWrite, Self::KafkaAll],
            Self::StreamTrim => &[Self::KafkaDelete, Self::KafkaAll],
            Self::KafkaDescribe => &[
                Self::KafkaRead,
                Self::KafkaWrite,
                Self::KafkaDelete,
                Self::KafkaAlter,
                Self::KafkaAll,
            ],
            Self::KafkaDescribeConfigs => &[Self::KafkaAlterConfigs, Self::KafkaAll],
            Self::KafkaRead
            | Self::KafkaWrite
            | Self::KafkaCreate
            | Self::KafkaDelete
            | Self::KafkaAlter
            | Self::KafkaAlterConfigs
            | Self::KafkaIdempotentWrite => &[Self::KafkaAll],
            _ => &[],
        }
    }

    /// Every other action that allows this one over the same object.
    pub fn wider(self) -> impl Iterator<Item = Self> {
        let wider = self.implied_by().iter().chain(self.implied_by_kafka());
        wider.copied()
    }

    /// Whether this is an operation of a Kafka ACL.
    #[must_use]
    pub fn is_kafka(self) -> bool {
        self.name().starts_with("kafka.")
    }

    /// Whether a single key of a cache is a meaningful object for this action.
    #[must_use]
    pub const fn takes_keys(self) -> bool {
        matches!(
            self,
            Self::CacheRead | Self::CacheWrite | Self::CacheWatch | Self::CounterAdd
        )
    }
}

impl fmt::Display for Action {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.name())
    }
}

/// An action that this build does not know.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown action `{0}`")]
pub struct UnknownAction(pub String);

impl FromStr for Action {
    type Err = UnknownAction;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::ALL
            .iter()
            .find(|action| action.name() == text)
            .copied()
            .ok_or_else(|| UnknownAction(text.chars().take(64).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_action_reads_back_from_its_own_name() {
        for action in Action::ALL {
            assert_eq!(action.name().parse(), Ok(*action));
        }
    }

    #[test]
    fn implied_actions_do_not_chain() {
        for action in Action::ALL {
            for wider in action.implied_by() {
                assert!(
                    wider.implied_by().is_empty(),
                    "{action} would need a second step"
                );
            }
        }
    }
}
