//! Arguments for identity and access: signing in, roles, identity providers, keys, service accounts,
//! sessions, the audit log and quotas.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand, ValueEnum};
use felix_model::RevokedKind;

use crate::sign_in::Upstream;

/// Sign in with an identity provider.
#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Examples:
  felixctl login --issuer https://login.example.com/realms/work --client-id felixctl
  felixctl login --device
  felixctl login --context prod --controlplane-url https://felix.example.com:8443 --tenant acme \\
    --brokers felix.example.com:5000 --issuer https://login.example.com --client-id felixctl

The context remembers these options, so next time `felixctl login` is enough. The tokens are
kept beside the contexts in a file that only you may read, and renewed as needed.")]
pub struct Login {
    /// The identity provider's exact issuer URL [default: as last time]
    #[arg(long, value_name = "URL")]
    pub issuer: Option<String>,
    /// Client id registered at the provider [default: as last time]
    #[arg(long, value_name = "ID")]
    pub client_id: Option<String>,
    /// File with the client secret, if the provider requires one
    #[arg(long, value_name = "FILE")]
    pub client_secret_file: Option<PathBuf>,
    /// Scopes to ask for, separated by spaces [default: openid profile email]
    #[arg(long, value_name = "SCOPES")]
    pub scope: Option<String>,
    /// Ask for an access token for this audience, and exchange it for a Felix token
    #[arg(long, value_name = "AUDIENCE")]
    pub audience: Option<String>,
    /// Which provider token to exchange for a Felix token [default: access-token with --audience, else id-token]
    #[arg(long, value_parser = upstream(), value_name = "WHICH")]
    pub exchange: Option<Upstream>,
    /// Redirect address [default: http://127.0.0.1:8250/callback, then ports 8251 and 8252]
    #[arg(long, value_name = "URL")]
    pub redirect: Option<String>,
    /// Show a code to type in the browser of any machine
    #[arg(long)]
    pub device: bool,
    /// Print the address instead of opening the browser
    #[arg(long)]
    pub no_browser: bool,
}

/// Commands on rules and roles.
#[derive(Debug, Subcommand)]
pub enum RbacCommand {
    /// List the actions that rules can allow, their objects, and the ready (built-in) roles that include them
    Actions,
    /// Manage the rules that say what each role may do
    #[command(subcommand)]
    Policy(PolicyCommand),
    /// Manage role assignments
    #[command(subcommand)]
    Grouping(GroupingCommand),
}

/// A rule.
#[derive(Clone, Debug, Args)]
pub struct PolicyRule {
    /// The role, as in role:writers
    pub subject: String,
    /// The resource, as in stream:dev/default/orders or stream:dev/default/room.*
    pub object: String,
    /// The allowed action, as in stream.publish
    pub action: String,
}

/// Commands on rules.
#[derive(Debug, Subcommand)]
pub enum PolicyCommand {
    /// List the rules
    #[command(visible_alias = "list")]
    Ls {
        /// Only rules of this role
        #[arg(long, value_name = "ROLE")]
        subject: Option<String>,
    },
    /// Add a rule
    Add(PolicyRule),
    /// Remove a rule
    Rm {
        /// The rule.
        #[command(flatten)]
        rule: PolicyRule,
        /// Do not ask for confirmation
        #[arg(short = 'y', long)]
        yes: bool,
    },
}

/// A role assignment.
#[derive(Clone, Debug, Args)]
pub struct GroupingRule {
    /// A principal, or a group of an identity provider as group:ISSUER#NAME
    pub user: String,
    /// The role, as in role:writers
    pub role: String,
}

/// Commands on role assignments.
#[derive(Debug, Subcommand)]
pub enum GroupingCommand {
    /// List role assignments
    #[command(visible_alias = "list")]
    Ls {
        /// Only roles of this user
        #[arg(long, value_name = "USER")]
        user: Option<String>,
        /// Only users of this role
        #[arg(long, value_name = "ROLE")]
        role: Option<String>,
    },
    /// Assign a role to a user, group or service account
    Add(GroupingRule),
    /// Remove a role assignment
    Rm {
        /// The role assignment.
        #[command(flatten)]
        rule: GroupingRule,
        /// Do not ask for confirmation
        #[arg(short = 'y', long)]
        yes: bool,
    },
}

/// Commands on identity providers.
#[derive(Debug, Subcommand)]
pub enum IdpCommand {
    /// List the identity providers
    #[command(visible_alias = "list")]
    Ls,
    /// Trust an identity provider, or accept more of its audiences
    Add(IdpAdd),
    /// Stop trusting an identity provider and end the sessions that came from it
    Rm {
        /// The issuer
        issuer: String,
        /// Do not ask for confirmation
        #[arg(short = 'y', long)]
        yes: bool,
    },
}

/// Trust an identity provider.
#[derive(Clone, Debug, Args)]
pub struct IdpAdd {
    /// The identity provider's exact issuer URL
    pub issuer: String,
    /// Accept tokens for this audience (repeatable)
    #[arg(long = "audience", required = true, value_name = "AUDIENCE")]
    pub audiences: Vec<String>,
    /// URL of the provider's discovery document [default: ISSUER/.well-known/openid-configuration]
    #[arg(long, value_name = "URL")]
    pub discovery_url: Option<String>,
    /// URL of the provider's signing keys [default: from the discovery document]
    #[arg(long, value_name = "URL")]
    pub jwks_url: Option<String>,
    /// Claim that identifies the user [default: sub]
    #[arg(long, value_name = "CLAIM")]
    pub subject_claim: Option<String>,
    /// Claim that lists the user's groups [default: groups]
    #[arg(long, value_name = "CLAIM")]
    pub groups_claim: Option<String>,
    /// Discard the provider's present audiences and settings, instead of adding to them
    #[arg(long)]
    pub replace: bool,
}

/// Commands on signing keys.
#[derive(Debug, Subcommand)]
pub enum KeysCommand {
    /// List the signing keys, and show which is active
    #[command(visible_alias = "list")]
    Ls,
    /// Create a key that is trusted but not yet used for signing
    Stage,
    /// Start signing with a staged key
    Activate {
        /// The key
        kid: String,
    },
    /// Stop accepting a key; every token it signed is refused
    Retire {
        /// The key
        kid: String,
        /// Do not ask for confirmation
        #[arg(short = 'y', long)]
        yes: bool,
    },
    /// Stage a key, wait until every broker knows it, and activate it
    #[command(after_help = "\
The old key stays trusted, so no token is refused; retire it once the last token it signed
has expired, 15 minutes later by default. With --emergency one new key replaces all the others
at once: use it when a key was stolen. Sessions get new tokens; all other tokens stop working.")]
    Rotate {
        /// Retire the old keys at once, so that every token they signed is refused
        #[arg(long)]
        emergency: bool,
        /// How long to wait for brokers to learn the new key before signing with it
        #[arg(long, value_parser = crate::parse::duration, default_value = "10s", value_name = "TIME")]
        settle: Duration,
        /// Do not ask for confirmation
        #[arg(short = 'y', long)]
        yes: bool,
    },
}

/// Commands on service accounts.
#[derive(Debug, Subcommand)]
pub enum AccountCommand {
    /// List the service accounts
    #[command(visible_alias = "list")]
    Ls,
    /// Show one service account and its keys
    #[command(visible_alias = "describe")]
    Show {
        /// The service account
        name: String,
    },
    /// Create a service account with its first key
    Create(AccountCreate),
    /// Disable a service account and end its sessions
    Disable {
        /// The service account
        name: String,
        /// Do not ask for confirmation
        #[arg(short = 'y', long)]
        yes: bool,
    },
    /// Enable a disabled service account
    Enable {
        /// The service account
        name: String,
    },
    /// Remove a service account and end its sessions
    Rm {
        /// The service account
        name: String,
        /// Do not ask for confirmation
        #[arg(short = 'y', long)]
        yes: bool,
    },
    /// Add and remove keys
    #[command(subcommand)]
    Key(ServiceKeyCommand),
}

/// Create a service account.
#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Examples:
  felixctl service-account create billing --role role:worker --credentials billing.felix
  felixctl pub orders hello --credentials-file billing.felix

The key is shown once, here. With --credentials or --out it is written to a file that only you may
read, and not shown.")]
pub struct AccountCreate {
    /// Name of the new service account
    pub name: String,
    /// Name shown to people [default: the account's name]
    #[arg(long, value_name = "TEXT")]
    pub display_name: Option<String>,
    /// Give the account this role: role:publisher, role:worker, role:viewer or your own (repeatable)
    #[arg(long = "role", value_name = "ROLE")]
    pub roles: Vec<String>,
    /// Options for the new key.
    #[command(flatten)]
    pub key: NewKey,
}

/// Options for a new key and the file that stores it.
#[derive(Clone, Debug, Default, Args)]
pub struct NewKey {
    /// Write the key to this new file instead of showing it
    #[arg(long, value_name = "FILE")]
    pub out: Option<PathBuf>,
    /// Write a new credentials file, which is all that a client needs
    #[arg(long, value_name = "FILE", conflicts_with = "out")]
    pub credentials: Option<PathBuf>,
    /// The key expires after this long [default: never]
    #[arg(long, value_parser = crate::parse::duration, value_name = "TIME")]
    pub expires_in: Option<Duration>,
}

/// Commands on a credentials file.
#[derive(Debug, Subcommand)]
pub enum CredentialsCommand {
    /// Update a file's certificates and addresses, and keep its key; without a context, it asks the file's own cluster
    Renew {
        /// The credentials file
        file: PathBuf,
    },
    /// Print the matching settings for a Kafka client, including the key
    Kafka {
        /// The credentials file [default: the one in use]
        file: Option<PathBuf>,
        /// The kind of client
        #[arg(long, value_enum, default_value_t = KafkaClient::Librdkafka, value_name = "KIND")]
        client: KafkaClient,
    },
}

/// A family of Kafka clients that use the same setting names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum KafkaClient {
    /// kcat, and Confluent's clients for Python, Go and .NET
    Librdkafka,
    /// Apache Kafka's own clients and tools
    Java,
}

/// Commands on the keys of a service account.
#[derive(Debug, Subcommand)]
pub enum ServiceKeyCommand {
    /// Create another key
    Add {
        /// The service account
        name: String,
        /// Options for the new key.
        #[command(flatten)]
        key: NewKey,
    },
    /// Remove a key and end the sessions of the account
    Rm {
        /// The service account
        name: String,
        /// The key
        key_id: String,
        /// Do not ask for confirmation
        #[arg(short = 'y', long)]
        yes: bool,
    },
}

/// Commands on sessions.
#[derive(Debug, Subcommand)]
pub enum SessionCommand {
    /// List the sessions of the tenant
    #[command(visible_alias = "list")]
    Ls {
        /// Only sessions of this principal
        #[arg(long, value_name = "PRINCIPAL")]
        principal: Option<String>,
    },
    /// End a session: its tokens are refused and not renewed
    End {
        /// The session
        session_id: String,
        /// Do not ask for confirmation
        #[arg(short = 'y', long)]
        yes: bool,
    },
}

/// Parses the kind of a revocation, with help text for each kind.
fn revoked_kind() -> impl TypedValueParser<Value = RevokedKind> {
    let kinds = RevokedKind::ALL.map(|kind| {
        let help = match kind {
            RevokedKind::Principal => "A principal, by its id",
            RevokedKind::Session => "One session",
            RevokedKind::Token => "One token, by its `jti`",
            RevokedKind::Role => "Every holder of a role",
            RevokedKind::Issuer => "Every user of an identity provider",
            RevokedKind::Tenant => "The whole tenant",
        };
        PossibleValue::new(kind.name()).help(help)
    });
    PossibleValuesParser::new(kinds).try_map(|name| name.parse::<RevokedKind>())
}

/// The arguments of `revoke`, which revokes all existing tokens that match an id.
#[derive(Clone, Debug, Args)]
pub struct Revoke {
    /// The kind of id whose tokens are revoked
    #[arg(value_parser = revoked_kind())]
    pub kind: RevokedKind,
    /// The id of the principal, session, token (jti), role, issuer or tenant
    pub id: String,
    /// The reason to record in the audit log
    #[arg(
        long,
        default_value = "",
        hide_default_value = true,
        value_name = "TEXT"
    )]
    pub reason: String,
    /// Do not ask for confirmation
    #[arg(short = 'y', long)]
    pub yes: bool,
}

/// A filter for the audit log.
#[derive(Clone, Debug, Default, Args)]
pub struct AuditFilter {
    /// Only events caused by this principal
    #[arg(long, value_name = "PRINCIPAL")]
    pub principal: Option<String>,
    /// Only events of this type, as in session_opened or refused
    #[arg(long, value_name = "WHAT")]
    pub what: Option<String>,
    /// Use the audit log of the whole cluster instead of the tenant's log
    #[arg(long)]
    pub cluster: bool,
}

/// Read the audit log.
#[derive(Clone, Debug, Args)]
pub struct AuditLs {
    /// The filter.
    #[command(flatten)]
    pub filter: AuditFilter,
    /// Only records after this sequence number
    #[arg(long, value_name = "SEQ", default_value_t = 0)]
    pub after: u64,
    /// Show at most this many of the newest events
    #[arg(long, value_name = "N", default_value_t = 100)]
    pub limit: usize,
}

/// Commands on the audit log.
#[derive(Debug, Subcommand)]
pub enum AuditCommand {
    /// List recent events
    #[command(visible_alias = "list")]
    Ls(AuditLs),
    /// Print new events until Ctrl-C
    Tail(AuditFilter),
    /// Check the log's hash chain for tampering
    Verify {
        /// Use the audit log of the whole cluster instead of the tenant's log
        #[arg(long)]
        cluster: bool,
    },
    /// Print all events with their hashes, one JSON document per line
    Export {
        /// Use the audit log of the whole cluster instead of the tenant's log
        #[arg(long)]
        cluster: bool,
        /// Only events after this sequence number, to continue an earlier export
        #[arg(long, value_name = "SEQ", default_value_t = 0)]
        after: u64,
    },
    /// Show or change how long the events of all tenants are kept
    Retention {
        /// Delete events that are older than this, as in 90d
        #[arg(long, value_parser = super::host::duration_with_unit, value_name = "TIME")]
        keep: Option<Duration>,
        /// Keep events for ever
        #[arg(long, conflicts_with = "keep")]
        forever: bool,
        /// Do not ask before a retention is set or shortened
        #[arg(short = 'y', long)]
        yes: bool,
    },
}

/// The owner of a quota. Without a flag, it is the tenant.
#[derive(Clone, Debug, Default, Args)]
#[group(multiple = false)]
pub struct QuotaScope {
    /// Apply to this namespace instead of the tenant
    #[arg(long = "of-namespace", value_name = "NAMESPACE")]
    pub of_namespace: Option<String>,
    /// Apply to this principal instead of the tenant
    #[arg(long = "of-principal", value_name = "PRINCIPAL")]
    pub of_principal: Option<String>,
}

/// Set limits. Other limits stay as they are, and `none` removes a limit.
#[derive(Clone, Debug, Args)]
pub struct QuotaSet {
    /// The owner of the quota.
    #[command(flatten)]
    pub scope: QuotaScope,
    /// Bytes published per second, as in 10MiB
    #[arg(long, value_name = "SIZE|none")]
    pub publish_bytes_per_second: Option<String>,
    /// Records published per second
    #[arg(long, value_name = "N|none")]
    pub publish_records_per_second: Option<String>,
    /// Subscriptions open at a time
    #[arg(long, value_name = "N|none")]
    pub subscriptions: Option<String>,
    /// Connections open at a time
    #[arg(long, value_name = "N|none")]
    pub connections: Option<String>,
    /// Bytes in caches, as in 1GiB
    #[arg(long, value_name = "SIZE|none")]
    pub cache_bytes: Option<String>,
    /// Counters in caches; adds to existing counters are never refused
    #[arg(long, value_name = "N|none")]
    pub counters: Option<String>,
    /// All copies of all streams and caches in the cluster, with their history; beyond it, new records are refused
    #[arg(long, value_name = "SIZE|none")]
    pub storage_bytes: Option<String>,
    /// Shards of all streams and caches together; beyond it, none can be created
    #[arg(long, value_name = "N|none")]
    pub shards: Option<String>,
    /// The most bytes that one stream may keep, as in 100GiB
    #[arg(long, value_name = "SIZE|none")]
    pub stream_retention_bytes: Option<String>,
    /// Retention of new Kafka topics that set no retention.ms, as in 7d
    #[arg(long, value_name = "DURATION|none")]
    pub topic_retention: Option<String>,
    /// Do not ask before a limit that deletes records
    #[arg(short = 'y', long)]
    pub yes: bool,
}

/// Commands on quotas.
#[derive(Debug, Subcommand)]
pub enum QuotaCommand {
    /// List the limits that are set
    #[command(visible_alias = "list")]
    Ls,
    /// Show the storage that the tenant and each namespace use
    Usage,
    /// Set limits
    Set(Box<QuotaSet>),
    /// Remove all limits of a tenant, namespace or principal
    Rm {
        /// The owner of the quota.
        #[command(flatten)]
        scope: QuotaScope,
        /// Do not ask for confirmation
        #[arg(short = 'y', long)]
        yes: bool,
    },
}

fn upstream() -> impl TypedValueParser<Value = Upstream> {
    PossibleValuesParser::new([
        PossibleValue::new("id-token").help("The ID token: its audience is this client"),
        PossibleValue::new("access-token")
            .help("The access token, which must be a JWT for the requested audience"),
    ])
    .map(|name| match name.eq_ignore_ascii_case("id-token") {
        true => Upstream::IdToken,
        false => Upstream::AccessToken,
    })
}
