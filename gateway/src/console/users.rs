//! Tracks the console's users. Each user has separate tokens, connections and limits.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use felix_auth::Audience;
use felix_client::{Builder, Client, TokenSource};
use felix_controlplane_client::{Api, BadEndpoint, TokenSource as ApiToken, Trust};
use felix_model::TenantId;
use felix_process::Slots;
use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use sha2::{Digest as _, Sha256};
use tokio::sync::OnceCell;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use utoipa::ToSchema;

use super::claims::Claims;
use super::limits::{
    CALL_TIMEOUT, CONNECT_TIMEOUT, IDLE, NEW_TOKENS, NEW_TOKENS_PER_ADDRESS, TOKENS, USERS,
};
use super::local::{LocalConsole, LocalUser};
use super::refusal::Refusal;
use super::repeats::Publishes;
use super::user_limits::UserLimits;
use crate::address::RequestOrigin;
use crate::app::App;
use crate::config::Config;
use crate::identity::{
    Granted, PresentedCredential, Refused, RequestedPermissions, Secret, SessionEnd, now,
};
use crate::sign_in::SessionId;

/// How a user was authenticated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum Via {
    /// By the cookie of a sign-in at this gateway.
    Session,
    /// By a token sent with every request.
    Token,
    /// By the access key of the console that felixctl serves. Requests then use the credentials of felixctl's selected
    /// context.
    Context,
}

/// The credential in a request.
#[derive(Debug)]
pub(super) enum Credential {
    Session(SessionId),
    Token(Secret),
}

/// The console's recent users, and its client for the control plane.
#[derive(Debug)]
pub(crate) struct Console {
    tenant: TenantId,
    api: Api,
    users: Mutex<BTreeMap<[u8; 32], Arc<User>>>,
    /// Per-user limits on requests in progress.
    pub(super) places: UserLimits,
    /// Counts the new tokens that brokers are checking, by client address.
    new_tokens: Arc<Slots<IpAddr>>,
    /// Set in the console that felixctl serves, which has one user and no sign-in.
    pub(crate) local: Option<LocalConsole>,
}

/// One user of the console.
pub(super) struct User {
    pub(super) via: Via,
    pub(super) name: Option<String>,
    /// Cancelled when the sign-in ends, which ends the user's live views.
    pub(super) over: CancellationToken,
    pub(super) publishes: Mutex<Publishes>,
    principal: Arc<str>,
    tokens: TokenSource,
    client: OnceCell<Client>,
    used: Mutex<Instant>,
    /// The user's broker token. The next field holds the control plane token. Dropping either field ends the
    /// control plane session that issued its token.
    broker: Option<Granted>,
    controlplane: Option<Granted>,
    watch: Option<JoinHandle<()>>,
    local: Option<Arc<LocalUser>>,
}

impl Console {
    /// Creates the console without making any request.
    ///
    /// # Errors
    /// [`BadEndpoint`] when the control plane's address or roots cannot be used.
    pub(crate) fn new(
        config: &Config,
        tenant: TenantId,
        trust: &Trust,
    ) -> Result<Self, BadEndpoint> {
        let api = Api::with_trust(&config.controlplane_url, ApiToken::None, trust)?;
        Ok(Self {
            tenant,
            api,
            users: Mutex::default(),
            places: UserLimits::default(),
            new_tokens: Arc::default(),
            local: None,
        })
    }

    /// A client for the control plane, without a token.
    pub(crate) const fn api(&self) -> &Api {
        &self.api
    }

    /// The tenant that this gateway serves.
    pub(super) const fn tenant(&self) -> &TenantId {
        &self.tenant
    }

    /// Returns the user that a credential belongs to. A credential that is not cached yet is authenticated first.
    pub(super) async fn person(
        &self,
        app: &App,
        seen: &RequestOrigin,
        credential: Credential,
    ) -> Result<Arc<User>, Refusal> {
        match credential {
            Credential::Token(token) => self.of_token(app, seen, &token).await,
            Credential::Session(id) => {
                let session = app.auth.sign_in.sessions().find(&id);
                let over = || Refusal::signed_out("you are not signed in");
                let session = session.ok_or_else(over)?;
                let key = key_of("session", &session.digest());
                if let Some(person) = self.known(&key) {
                    return Ok(person);
                }
                let person = of_session(app, &id, session.name().map(str::to_owned)).await?;
                self.keep(key, Arc::new(person))
            }
        }
    }

    /// Admits a user who presents a Felix token. The gateway adds no permissions: the servers verify the token
    /// on every request. The user is cached only after a broker has accepted the token.
    async fn of_token(
        &self,
        app: &App,
        seen: &RequestOrigin,
        token: &Secret,
    ) -> Result<Arc<User>, Refusal> {
        let claims = Claims::read(token.reveal())?;
        self.check_claims(&claims, seen)?;
        let key = key_of("token", &token.digest());
        if let Some(person) = self.known(&key) {
            return Ok(person);
        }
        let place = self
            .new_tokens
            .take(seen.ip, NEW_TOKENS, NEW_TOKENS_PER_ADDRESS);
        let _place =
            place.ok_or_else(|| Refusal::too_many("new tokens", NEW_TOKENS_PER_ADDRESS))?;
        let principal = claims.principal.into();
        let person = User::new(Via::Token, principal, TokenSource::fixed(token.reveal()));
        person.client(app, &app.config.namespace).await?;
        self.keep(key, Arc::new(person))
    }

    /// Runs the checks on a token's claims that do not need the signing key. The gateway must refuse remote use of
    /// a loopback-only token itself. A broker on the same machine cannot, because it sees only the gateway's
    /// address.
    fn check_claims(&self, claims: &Claims, seen: &RequestOrigin) -> Result<(), Refusal> {
        if claims.tenant != self.tenant.as_ref() {
            let message = format!("the token is not for tenant {}", self.tenant);
            return Err(Refusal::forbidden("forbidden", message));
        }
        if claims.audience != Audience::Broker.name() {
            let message =
                "wrong token audience; the console needs a broker token (audience felix-broker)";
            return Err(Refusal::forbidden("forbidden", message));
        }
        // A delegated token is valid only together with the client certificate of the service that it was issued
        // to. The browser has not presented that certificate, so refuse the token.
        if claims.actor().is_some() {
            let message = "the console does not accept delegated tokens; sign in instead";
            return Err(Refusal::forbidden("forbidden", message));
        }
        if claims.loopback_only && !seen.is_from_here {
            let message = "this token is for development and is accepted from this host only";
            return Err(Refusal::signed_out(message));
        }
        if claims.expires_at_ms().is_some_and(|at| at <= now().0) {
            return Err(Refusal::signed_out("the token has expired"));
        }
        Ok(())
    }

    fn known(&self, key: &[u8; 32]) -> Option<Arc<User>> {
        let mut users = self.lock();
        let found = users.get(key)?;
        if found.over.is_cancelled() {
            users.remove(key);
            return None;
        }
        found.touch();
        Some(Arc::clone(found))
    }

    /// Caches a user, or returns the entry that another request cached first. When the table is full, entries for
    /// pasted tokens are evicted first. A pasted token never evicts a signed-in user. If a user already has too
    /// many pasted tokens, that user's least recently used entry is evicted.
    fn keep(&self, key: [u8; 32], person: Arc<User>) -> Result<Arc<User>, Refusal> {
        let mut users = self.lock();
        if let Some(other) = users.get(&key).filter(|one| !one.over.is_cancelled()) {
            return Ok(Arc::clone(other));
        }
        users.retain(|_, person| {
            // A live view also holds a reference to its user.
            let idle = person.last_used().elapsed() > IDLE && Arc::strong_count(person) == 1;
            !idle && !person.over.is_cancelled()
        });
        let own = |one: &User| one.via == Via::Token && one.principal == person.principal;
        let evicted = if person.via == Via::Token
            && users.values().filter(|one| own(one)).count() >= TOKENS
        {
            oldest(&users, own)
        } else if users.len() >= USERS {
            let evicted = oldest(&users, |one| one.via == Via::Token);
            let evicted = evicted.or_else(|| match person.via {
                Via::Session => oldest(&users, |_| true),
                Via::Token | Via::Context => None,
            });
            let full = || Refusal::full("the console has too many users; try again later");
            Some(evicted.ok_or_else(full)?)
        } else {
            None
        };
        if let Some(evicted) = evicted {
            users.remove(&evicted);
        }
        users.insert(key, Arc::clone(&person));
        Ok(person)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<[u8; 32], Arc<User>>> {
        self.users.lock()
    }
}

/// Returns the key of the least recently active user that matches the filter `among`.
fn oldest(
    users: &BTreeMap<[u8; 32], Arc<User>>,
    among: impl Fn(&User) -> bool,
) -> Option<[u8; 32]> {
    let among = users.iter().filter(|(_, one)| among(one));
    let oldest = among.min_by_key(|(_, one)| one.last_used());
    oldest.map(|(key, _)| *key)
}

/// Admits a signed-in user. Fetches a token for the brokers and, if the user has a role at the control plane, a
/// token for the control plane too.
async fn of_session(app: &App, id: &SessionId, name: Option<String>) -> Result<User, Refusal> {
    let admit = |audience| {
        let presented = PresentedCredential::Session(id.clone());
        app.auth
            .identity
            .admit(presented, RequestedPermissions::Everything(audience))
    };
    let broker = admit(Audience::Broker).await?;
    let api = match admit(Audience::ControlPlane).await {
        Ok(granted) => Some(granted),
        Err(Refused::Forbidden(_)) => None,
        Err(refused) => return Err(refused.into()),
    };
    let mut ended = broker.ended();
    let principal = Arc::clone(&broker.principal);
    let mut person = User::new(Via::Session, principal, broker.tokens.clone());
    let over = person.over.clone();
    person.name = name;
    person.broker = Some(broker);
    person.controlplane = api;
    person.watch = Some(tokio::spawn(async move {
        // Ignore an error. It means that the session's `Membership` was dropped, so the session is over too.
        let _ = ended.wait_for(Option::is_some).await;
        over.cancel();
    }));
    Ok(person)
}

/// The client certificate to use with a user's tokens. A token that the user supplied is sent without the
/// gateway's certificate.
fn certificate(via: Via, config: &Config) -> Option<(&Path, &Path)> {
    match via {
        Via::Session => config
            .client_cert
            .as_deref()
            .zip(config.client_key.as_deref()),
        Via::Token | Via::Context => None,
    }
}

fn key_of(kind: &str, what: &[u8; 32]) -> [u8; 32] {
    let mut digest = Sha256::new();
    digest.update(kind);
    digest.update(what);
    digest.finalize().into()
}

impl User {
    fn new(via: Via, principal: Arc<str>, tokens: TokenSource) -> Self {
        Self {
            via,
            name: None,
            over: CancellationToken::new(),
            principal,
            tokens,
            client: OnceCell::new(),
            publishes: Mutex::new(Publishes::new(Instant::now())),
            used: Mutex::new(Instant::now()),
            broker: None,
            controlplane: None,
            watch: None,
            local: None,
        }
    }

    pub(super) fn local(user: Arc<LocalUser>) -> Self {
        let mut person = Self::new(Via::Context, "local".into(), user.tokens.clone());
        person.local = Some(user);
        person
    }

    /// The user's principal, which is the same for all of the user's credentials.
    pub(super) fn principal(&self) -> Arc<str> {
        Arc::clone(&self.principal)
    }

    /// The claims of the user's current token.
    pub(super) async fn claims(&self) -> Result<Claims, Refusal> {
        let token = self.tokens.token().await;
        let ended = || self.broker.as_ref().and_then(end_of);
        Claims::read(&token.map_err(|failed| match self.local {
            Some(_) => Refusal::signed_out(failed),
            None => Refusal::no_token(ended()),
        })?)
    }

    /// A client for the brokers in `namespace`, with this user's token.
    pub(super) async fn client(&self, app: &App, namespace: &str) -> Result<Client, Refusal> {
        let client = self
            .client
            .get_or_try_init(|| self.builder(&app.config).connect());
        let client = client.await?;
        client.in_namespace(namespace).map_err(Refusal::invalid)
    }

    /// Prepares a new connection to the brokers, with this user's token.
    pub(super) fn builder(&self, config: &Config) -> Builder {
        if let Some(user) = &self.local {
            return user.client.clone().token_source(self.tokens.clone());
        }
        let mut builder = Client::builder()
            .brokers(config.brokers.iter().cloned())
            .tenant(&config.tenant)
            .namespace(&config.namespace)
            .token_source(self.tokens.clone())
            .connect_timeout(CONNECT_TIMEOUT)
            .request_timeout(CALL_TIMEOUT);
        if let Some(name) = &config.broker_name {
            builder = builder.server_name(name);
        }
        if let Some(roots) = &config.broker_ca {
            builder = builder.ca_file(roots);
        }
        if let Some((chain, key)) = certificate(self.via, config) {
            builder = builder.client_identity_files(chain, key);
        }
        builder
    }

    /// A client for the control plane with this user's token, or `None` if the user has no token for it.
    pub(super) async fn api(&self, console: &Console) -> Result<Option<Api>, Refusal> {
        if let Some((api, tokens)) = self.local.as_ref().and_then(|it| it.controlplane.as_ref()) {
            let token = tokens.token().await.map_err(Refusal::signed_out)?;
            return Ok(Some(api.with_token(ApiToken::fixed(&token))));
        }
        let Some(granted) = &self.controlplane else {
            return Ok(None);
        };
        match (granted.tokens.token().await, end_of(granted)) {
            (Ok(token), _) => Ok(Some(console.api.with_token(ApiToken::fixed(&token)))),
            // The user has lost every role at the control plane.
            (Err(_), Some(SessionEnd::Removed)) => Ok(None),
            (Err(_), ended) => Err(Refusal::no_token(ended)),
        }
    }

    fn touch(&self) {
        *self.used.lock() = Instant::now();
    }

    fn last_used(&self) -> Instant {
        *self.used.lock()
    }
}

/// Why the session behind these tokens ended, if it has.
fn end_of(granted: &Granted) -> Option<SessionEnd> {
    *granted.ended().borrow()
}

impl Drop for User {
    fn drop(&mut self) {
        self.over.cancel();
        if let Some(watch) = &self.watch {
            watch.abort();
        }
    }
}

impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("User")
            .field("via", &self.via)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn console() -> Console {
        let tenant = "t".parse().unwrap();
        Console::new(&Config::default(), tenant, &Trust::default()).unwrap()
    }

    fn comes(console: &Console, via: Via, number: usize) -> [u8; 32] {
        let name = format!("{via:?} {number}");
        kept(console, via, &name, &name).unwrap_or_default()
    }

    fn kept(
        console: &Console,
        via: Via,
        principal: &str,
        token: &str,
    ) -> Result<[u8; 32], Refusal> {
        let key = key_of("test", &Secret::new(token).digest());
        let person = User::new(via, principal.into(), TokenSource::fixed("t"));
        console.keep(key, Arc::new(person)).map(|_| key)
    }

    #[test]
    fn many_tokens_of_one_user_evict_only_that_user() {
        let console = console();
        let ann = kept(&console, Via::Token, "ann", "ann's").unwrap();
        let first = kept(&console, Via::Token, "eve", "eve's").unwrap();
        for number in 0..2 * USERS {
            kept(&console, Via::Token, "eve", &number.to_string()).unwrap();
        }
        assert!(console.known(&ann).is_some());
        assert!(console.known(&first).is_none());
        assert_eq!(console.lock().len(), TOKENS + 1);
    }

    #[tokio::test]
    async fn a_failed_token_renewal_does_not_sign_the_user_out() {
        let tokens = TokenSource::provider(|| async { Err::<String, _>("away") });
        let person = User::new(Via::Session, "ann".into(), tokens);
        assert_eq!(person.claims().await.unwrap_err().code(), "unavailable");
    }

    #[test]
    fn a_token_user_never_evicts_a_signed_in_user() {
        let console = console();
        let signed_in: Vec<_> = (0..USERS - 1)
            .map(|number| comes(&console, Via::Session, number))
            .collect();
        let mut last = [0; 32];
        for number in 0..2 * USERS {
            last = comes(&console, Via::Token, number);
        }
        assert!(signed_in.iter().all(|key| console.known(key).is_some()));
        assert!(console.known(&last).is_some(), "the newest token is kept");
        // One more sign-in evicts the last pasted token. The table then holds only sign-ins, so a new pasted token
        // is refused.
        comes(&console, Via::Session, USERS);
        assert!(console.known(&last).is_none());
        let stranger = kept(&console, Via::Token, "stranger", "stranger's");
        assert_eq!(stranger.unwrap_err().code(), "full");
        assert_eq!(console.lock().len(), USERS);
    }

    #[test]
    fn the_gateways_certificate_is_used_only_for_signed_in_users() {
        let config = Config {
            client_cert: Some("chain.pem".into()),
            client_key: Some("key.pem".into()),
            ..Config::default()
        };
        assert!(certificate(Via::Session, &config).is_some());
        assert_eq!(certificate(Via::Token, &config), None);
    }

    #[test]
    fn a_loopback_token_is_refused_from_other_machines() {
        let console = console();
        let claims = |more: &str| -> Claims {
            let text = format!(r#"{{"sub":"p","tid":"t","aud":"felix-broker"{more}}}"#);
            serde_json::from_str(&text).unwrap()
        };
        let seen = |is_from_here| RequestOrigin {
            ip: "127.0.0.1".parse().unwrap(),
            secure: false,
            host: None,
            is_from_here,
        };
        let dev = claims(r#","loopback":true"#);
        assert!(console.check_claims(&dev, &seen(true)).is_ok());
        let refused = console.check_claims(&dev, &seen(false)).unwrap_err();
        assert_eq!(refused.code(), "signed_out");
        assert!(console.check_claims(&claims(""), &seen(false)).is_ok());
        assert!(
            console
                .check_claims(&claims(r#","exp":1"#), &seen(true))
                .is_err()
        );
        let delegated = claims(r#","act":{"sub":"sa:gateway"}"#);
        let refused = console.check_claims(&delegated, &seen(true)).unwrap_err();
        assert_eq!(refused.code(), "forbidden");
        for other in [
            r#"{"sub":"p","tid":"u","aud":"felix-broker"}"#,
            r#"{"sub":"p","tid":"t","aud":"felix-controlplane"}"#,
        ] {
            let claims = serde_json::from_str(other).unwrap();
            let refused = console.check_claims(&claims, &seen(true)).unwrap_err();
            assert_eq!(refused.code(), "forbidden");
        }
    }
}
