//! Creates a development node's sample content: a tenant, its principals, a namespace, a stream and two caches. This
//! runs at every start and leaves existing items unchanged.

use felix_controlplane::{CallRefused, ControlPlane, DevTokens};
use felix_controlplane_client::{Api, CallFailed};
use felix_meta::http::{DevTokenSpec, InitializeSpec};
use felix_meta::record::{CacheSpec, Consistency, Grouping, NamespaceSpec, Policy, StreamSpec};
use felix_model::{BadName, Namespace, Routing, TenantId};

/// The tenant.
pub const TENANT: &str = "dev";
/// The namespace.
pub const NAMESPACE: &str = "default";
/// The durable stream.
pub const STREAM: &str = "orders";
/// The caches.
const CACHES: [&str; 2] = ["config", "stats"];
/// The developer's principal.
pub const DEVELOPER: &str = "p:dev";
/// The broker's principal.
const BROKER: &str = "p:broker";
/// The role for operating the cluster.
pub const OPERATOR_ROLE: &str = "role:operator";
/// The lifetime of every token in seconds (30 days). The tokens work only from this machine.
const TOKEN_SECONDS: u64 = 30 * 24 * 3600;

/// Why the sample content could not be created.
#[derive(Debug, thiserror::Error)]
pub enum SeedFailed {
    /// The control plane refused or did not answer.
    #[error("cannot create the development content: {0}")]
    Call(#[from] CallFailed),
    /// The control plane refused a call from inside the process.
    #[error("cannot create the development content: {0}")]
    Refused(#[from] CallRefused),
    /// The control plane could not store the users' roles.
    #[error("cannot set up the development sign-in: {0}")]
    Roles(#[from] felix_controlplane::WriteFailed),
    /// The template of boards could not be set.
    #[error(transparent)]
    Template(#[from] super::browsers::TemplateFailed),
    /// A built-in name is invalid, which happens only if the naming rules change.
    #[error("the development content has an invalid name: {0}")]
    Name(#[from] BadName),
}

/// The tokens of a development node.
#[derive(PartialEq, Eq)]
pub(super) struct Tokens {
    /// The token that clients present to the broker.
    pub client: String,
    /// The token for calling the control plane, with full rights.
    pub controlplane: String,
    /// The token with which the broker follows changes to the catalogue.
    pub node: String,
}

impl std::fmt::Debug for Tokens {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("Tokens(..)")
    }
}

/// Creates the tenant with its first key and its principals, and returns their tokens.
///
/// The users of `issuer` are allowed to sign in.
///
/// # Errors
/// When the control plane refuses.
pub(super) async fn accounts(
    controlplane: &ControlPlane,
    issuer: &str,
    brokers: u16,
) -> Result<Tokens, SeedFailed> {
    let tenant: TenantId = TENANT.parse()?;
    match controlplane.initialize(&tenant, initialize_spec()).await {
        Ok(_) => {}
        Err(refused) if refused.code == "already_initialized" => {}
        Err(refused) => return Err(refused.into()),
    }
    super::roles::give(controlplane, &tenant, issuer).await?;
    // Let each broker register itself, and report on the history store.
    for index in 0..brokers {
        let policy = Policy {
            subject: BROKER.to_owned(),
            object: format!("node:{}", broker_name(index)),
            action: "node.manage".to_owned(),
        };
        controlplane
            .authority()
            .submit(felix_meta::Command::AddPolicy(tenant.clone(), policy))
            .await?;
    }
    tokens(&controlplane.dev_tokens())
}

/// Mints new tokens.
///
/// # Errors
/// When the control plane refuses.
pub(super) fn tokens(mint: &DevTokens) -> Result<Tokens, SeedFailed> {
    let tenant: TenantId = TENANT.parse()?;
    let token = |principal: &str, audience: &str| {
        let spec = DevTokenSpec {
            principal: principal.to_owned(),
            audience: Some(audience.to_owned()),
            ttl_seconds: Some(TOKEN_SECONDS),
            ..DevTokenSpec::default()
        };
        mint.mint(&tenant, &spec).map(|answer| answer.felix_token)
    };
    Ok(Tokens {
        client: token(DEVELOPER, "felix-broker")?,
        controlplane: token(DEVELOPER, "felix-controlplane")?,
        node: token(BROKER, "felix-controlplane")?,
    })
}

/// Returns the tenant's initial rights. The developer administers the tenant and operates the cluster. The broker may
/// only view the cluster.
pub fn initialize_spec() -> InitializeSpec {
    let policy = |subject: &str, action: &str| Policy {
        subject: subject.to_owned(),
        object: "cluster:*".to_owned(),
        action: action.to_owned(),
    };
    let grouping = |user: &str, role: &str| Grouping {
        user: user.to_owned(),
        role: role.to_owned(),
    };
    InitializeSpec {
        display_name: "Development".to_owned(),
        initial_admin_principals: vec![DEVELOPER.to_owned()],
        policies: vec![
            policy(OPERATOR_ROLE, "tenant.manage"),
            policy(OPERATOR_ROLE, "node.view"),
            policy(OPERATOR_ROLE, "node.manage"),
            policy(OPERATOR_ROLE, "audit.view"),
            policy(OPERATOR_ROLE, "session.manage"),
            policy(OPERATOR_ROLE, "quota.manage"),
            policy("role:broker", "node.view"),
        ],
        groupings: vec![
            grouping(DEVELOPER, OPERATOR_ROLE),
            grouping(BROKER, "role:broker"),
        ],
        ..InitializeSpec::default()
    }
}

/// Creates the namespace, the stream and the caches. Existing ones keep their settings, so a developer's changes
/// survive a restart.
///
/// # Errors
/// When the control plane refuses for any reason other than "already exists".
pub async fn content(api: &Api, copies: u32) -> Result<(), SeedFailed> {
    let tenant: TenantId = TENANT.parse()?;
    let namespace: Namespace = NAMESPACE.parse()?;
    let spec = NamespaceSpec {
        namespace: namespace.clone(),
        display_name: None,
    };
    ignore_conflict(api.create_namespace(&tenant, &spec).await)?;
    ignore_conflict(
        api.create_stream(&tenant, &namespace, &stream(STREAM, copies)?)
            .await,
    )?;
    for name in CACHES {
        let spec = cache(name, copies)?;
        ignore_conflict(api.create_cache(&tenant, &namespace, &spec).await)?;
    }
    super::browsers::template(api, copies).await?;
    Ok(())
}

/// Treats "already exists" as success.
fn ignore_conflict<T>(made: Result<T, CallFailed>) -> Result<(), SeedFailed> {
    match made {
        Ok(_) | Err(CallFailed::Refused { status: 409, .. }) => Ok(()),
        Err(failed) => Err(failed.into()),
    }
}

pub(super) fn stream(name: &str, copies: u32) -> Result<StreamSpec, BadName> {
    Ok(StreamSpec {
        consistency: consistency(copies),
        routing: Some(Routing::Murmur2),
        ..StreamSpec::new(name.parse()?)
    })
}

pub(super) fn cache(name: &str, copies: u32) -> Result<CacheSpec, BadName> {
    Ok(CacheSpec {
        consistency: consistency(copies),
        ..CacheSpec::new(name.parse()?)
    })
}

const fn consistency(copies: u32) -> Consistency {
    if copies > 1 {
        Consistency::Quorum
    } else {
        Consistency::Leader
    }
}

pub(super) fn broker_name(index: u16) -> String {
    with_index("dev", index)
}

/// Returns `name`, `name-2`, `name-3` and so on. The first broker has no suffix, so it keeps its name and directory
/// when a single broker grows into a cluster.
pub(super) fn with_index(name: &str, index: u16) -> String {
    match index {
        0 => name.to_owned(),
        _ => format!("{name}-{}", index + 1),
    }
}
