//! Handles `join`: authenticates the user, gets the scope's permissions, and applies the session limits.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::ws::{Message, WebSocket};
use felix_auth::Permission;
use felix_client::Client;
use felix_process::Slot;
use felix_process::http::Connection;

use super::{Goodbye, failed, send_text};
use crate::app::App;
use crate::identity::{
    Attached, Granted, PresentedCredential, Refused, RequestedPermissions, Secret, SlotGuard, now,
};
use crate::limits::{FIRST_ANSWER_TIMEOUT, FIRST_MESSAGE_TIMEOUT, JOIN_TIMEOUT, SESSIONS_WAIT};
use crate::metrics::Limited;
use crate::origin;
use crate::rooms::{self, Room};
use crate::scope::{Resource, Scope};
use crate::session::answer::Hello;
use crate::session::fault::{Code, Fault, quoted};
use crate::session::features::{Feature, Features};
use crate::session::message::Join;
use crate::session::once::Page;
use crate::session::{Rights, Session};
use crate::sign_in::SessionId;

/// What the gateway knows about a browser from its WebSocket upgrade request.
#[derive(Clone, Debug)]
pub(super) struct Caller {
    pub(super) ip: IpAddr,
    pub(super) page: origin::Page,
    /// The gateway sign-in that the request's cookie identifies.
    pub(super) session: Option<SessionId>,
}

/// An admitted browser.
pub(super) struct Joined {
    pub(super) session: Session,
    pub(super) granted: Arc<Granted>,
    /// The sign-in at this gateway, if the browser joined with its cookie.
    pub(super) sign_in: Option<SessionId>,
    pub(super) client: Client,
    pub(super) namespace: String,
    /// The scope value that the browser sent in `join`, such as a room id.
    pub(super) value: String,
    /// Counts this session against the limits per address, per user and per shared connection.
    pub(super) places: Permits,
}

/// The guards that count a connected browser against the session limits.
#[derive(Default)]
pub(super) struct Permits {
    _per_address: Option<Slot<IpAddr>>,
    _per_user: Option<Slot<Arc<str>>>,
    _per_connection: Option<SlotGuard>,
}

/// Waits for the first message and answers it. While the guard `waiting` is held, the socket counts against its
/// address's limit on sockets that have not joined yet.
///
/// # Errors
/// The reason for closing the socket. If the join was refused, the browser has already been sent the error.
pub(super) async fn join(
    app: &App,
    caller: Caller,
    waiting: Option<Slot<IpAddr>>,
    connection: &Connection,
    socket: &mut WebSocket,
) -> Result<Joined, Goodbye> {
    let first = tokio::select! {
        biased;
        () = connection.evicted() => return Err(Goodbye::Gone),
        // A silent browser must not delay a drain.
        () = app.draining.cancelled() => return Err(Goodbye::GoingAway),
        first = tokio::time::timeout(FIRST_MESSAGE_TIMEOUT, first(socket)) => first,
    };
    let Ok(first) = first else {
        return Err(Goodbye::Policy("no `join` message arrived in time"));
    };
    // Noted before the token is checked, or browsers that reconnect all at once would evict each other. A refused join
    // closes the socket.
    connection.note_login();
    let admitted = match first? {
        Some(text) => tokio::select! {
            () = app.draining.cancelled() => return Err(Goodbye::GoingAway),
            admitted = tokio::time::timeout(JOIN_TIMEOUT, admit(app, caller, &text)) => {
                let late = |_| Fault::new(Code::Unavailable, "the join timed out");
                admitted.map_err(late).flatten()
            }
        },
        None => Err(Fault::bad_request(
            "the first message must be `join`, as text",
        )),
    };
    match admitted {
        Ok((joined, hello)) => {
            app.metrics.joins.increment(1);
            drop(waiting);
            send_text(socket, FIRST_ANSWER_TIMEOUT, hello).await?;
            Ok(joined)
        }
        Err(fault) => {
            app.metrics.joins_refused.increment(1);
            send_text(socket, FIRST_ANSWER_TIMEOUT, fault.to_text()).await?;
            Err(Goodbye::Policy("the join was refused"))
        }
    }
}

/// The first message's text, or `None` if the message is binary.
async fn first(socket: &mut WebSocket) -> Result<Option<String>, Goodbye> {
    loop {
        match socket.recv().await {
            Some(Ok(Message::Text(text))) => return Ok(Some(text.as_str().to_owned())),
            Some(Ok(Message::Binary(_))) => return Ok(None),
            Some(Ok(Message::Ping(_) | Message::Pong(_))) => {}
            Some(Ok(Message::Close(_))) | None => return Err(Goodbye::Gone),
            Some(Err(error)) => return Err(failed(error)),
        }
    }
}

async fn admit(app: &App, caller: Caller, text: &str) -> Result<(Joined, String), Fault> {
    let scope = &app.scope;
    let join = Join::read(text, &scope.field)?;
    let (features, names) = Features::agree(&join.features, join.session.is_some());
    let namespace = namespace(app, join.namespace)?;
    let name = ScopeName {
        tenant: &app.config.tenant,
        namespace: &namespace,
        value: &join.scope,
    };
    let permissions = ScopePermissions::of(scope, name)?;
    let ip_max = scope.limits.sessions_per_ip;
    let at_ip = place(ip_max, |most| app.at_ip.take(caller.ip, usize::MAX, most))
        .ok_or_else(|| too_many_sessions(app, Limited::IpSessions, features))?;
    let sign_in = caller.session.clone().filter(|_| join.token.is_none());
    let presented = presented(caller, join.token)?;
    let admitted = app
        .auth
        .identity
        .admit(presented.clone(), permissions.requested())
        .await;
    let granted = admitted.map_err(refused)?;
    let granted = Arc::new(granted);
    let principal = Arc::clone(&granted.principal);
    let person_max = scope.limits.sessions_per_principal;
    let of_person = place(person_max, |most| {
        app.of_person.take(Arc::clone(&principal), usize::MAX, most)
    })
    .ok_or_else(|| too_many_sessions(app, Limited::PrincipalSessions, features))?;
    let reached = app.reach.connect(&namespace, granted.tokens.clone()).await;
    let Attached { client, place } = reached.map_err(|failed| {
        tracing::warn!(%failed, "refused a join: cannot connect to a broker");
        Fault::new(
            Code::Unavailable,
            "the brokers cannot be reached, or have reached their limit of connections; the gateway's log says which",
        )
    })?;
    let room = Room {
        namespace: &namespace,
        value: &join.scope,
    };
    rooms::open(app, room, &client, presented).await;
    let rights = permissions.rights(&granted);
    let hello = hello(
        app,
        &namespace,
        &join.scope,
        features,
        &names,
        &granted,
        &rights,
    );
    let page = join
        .session
        .filter(|_| features.has(Feature::IdempotentPublish));
    let page = page.map(|name| Page::new(&principal, &name));
    let now = app.uptime();
    let session = Session::new(Arc::clone(scope), features, principal, rights, page, now);
    let joined = Joined {
        session,
        granted,
        sign_in,
        client,
        namespace,
        value: join.scope,
        places: Permits {
            _per_address: at_ip,
            _per_user: of_person,
            _per_connection: place,
        },
    };
    Ok((joined, hello))
}

/// Counts a session against the limit `most`, and returns its guard. Returns `None` if the limit is reached, and
/// `Some(None)` if there is no limit.
pub(super) fn place<K: Eq + std::hash::Hash>(
    most: usize,
    take: impl FnOnce(usize) -> Option<Slot<K>>,
) -> Option<Option<Slot<K>>> {
    match most {
        0 => Some(None),
        most => take(most).map(Some),
    }
}

fn too_many_sessions(app: &App, why: Limited, features: Features) -> Fault {
    app.metrics.limited(why);
    let limit = match matches!(why, Limited::IpSessions) {
        true => "sessions_per_ip",
        false => "sessions_per_principal",
    };
    let message = format!("too many sessions are open ({limit}); close one or try again later");
    match features.has(Feature::RateLimited) {
        true => Fault::new(Code::RateLimited, message).retry_after(SESSIONS_WAIT),
        false => Fault::new(Code::Unavailable, message),
    }
}

/// Returns the requested namespace, or the gateway's configured namespace by default. Fails if the scope file does
/// not allow that namespace.
pub(super) fn namespace(app: &App, asked: Option<String>) -> Result<String, Fault> {
    let own = &app.config.namespace;
    let asked = asked.unwrap_or_else(|| own.clone());
    let listed = &app.scope.namespaces;
    let may = match listed.is_empty() {
        true => asked == *own,
        false => listed.contains(&asked),
    };
    match may {
        true => Ok(asked),
        false => Err(Fault::bad_request(format!(
            "namespace {:?} is not served here",
            quoted(&asked)
        ))),
    }
}

/// The browser's credential: its token, or else its cookie if the origin is allowed.
pub(super) fn presented(
    caller: Caller,
    token: Option<String>,
) -> Result<PresentedCredential, Fault> {
    if let Some(token) = token {
        return Ok(PresentedCredential::IdToken(Secret::new(token)));
    }
    match (caller.session, caller.page) {
        (Some(session), origin::Page::Allowed) => Ok(PresentedCredential::Session(session)),
        (Some(_), origin::Page::Unsaid) => Err(Fault::new(
            Code::Forbidden,
            "signing in with a cookie requires an Origin header",
        )),
        (None, _) => Err(Fault::new(
            Code::SignedOut,
            "not signed in; send a token or sign in at the gateway",
        )),
    }
}

#[expect(
    clippy::needless_pass_by_value,
    reason = "`map_err` passes the error by value"
)]
pub(super) fn refused(refused: Refused) -> Fault {
    let code = match &refused {
        Refused::SignedOut(_) => Code::SignedOut,
        Refused::Forbidden(_) => Code::Forbidden,
        Refused::Unavailable(_) => Code::Unavailable,
    };
    Fault::new(code, refused.to_string())
}

/// The permissions that a scope needs, by resource and action.
pub(super) struct ScopePermissions {
    publish: Vec<Option<Permission>>,
    subscribe: Vec<Option<Permission>>,
    read: Vec<Option<Permission>>,
    write: Vec<Option<Permission>>,
    watch: Vec<Option<Permission>>,
    add: Vec<Option<Permission>>,
    list: Vec<Option<Permission>>,
    delete: Vec<Option<Permission>>,
    required: Vec<Permission>,
    optional: Vec<Permission>,
}

/// Names the scope that a browser joins.
#[derive(Clone, Copy, Debug)]
pub(super) struct ScopeName<'a> {
    pub(super) tenant: &'a str,
    pub(super) namespace: &'a str,
    /// The value of the scope's field, such as a room's name.
    pub(super) value: &'a str,
}

impl ScopePermissions {
    pub(super) fn of(scope: &Scope, name: ScopeName<'_>) -> Result<Self, Fault> {
        let mut permissions = Self {
            publish: Vec::new(),
            subscribe: Vec::new(),
            read: Vec::new(),
            write: Vec::new(),
            watch: Vec::new(),
            add: Vec::new(),
            list: Vec::new(),
            delete: Vec::new(),
            required: Vec::new(),
            optional: Vec::new(),
        };
        for stream in &scope.streams {
            let mut want =
                |on, action| permissions.want(on, action, "stream", &stream.resource, name);
            let publish = want(stream.publish, "stream.publish")?;
            let subscribe = want(stream.subscribe, "stream.subscribe")?;
            permissions.publish.push(publish);
            permissions.subscribe.push(subscribe);
        }
        for cache in &scope.caches {
            let mut want =
                |on, action| permissions.want(on, action, "cache", &cache.resource, name);
            let read = want(cache.read, "cache.read")?;
            let write = want(cache.write, "cache.write")?;
            let watch = want(cache.watch, "cache.read")?;
            permissions.read.push(read);
            permissions.write.push(write);
            permissions.watch.push(watch);
        }
        for counter in &scope.counters {
            let mut want =
                |on, action| permissions.want(on, action, "cache", &counter.resource, name);
            let add = want(counter.add, "cache.write")?;
            let list = want(counter.list, "cache.read")?;
            let delete = want(counter.delete, "cache.write")?;
            permissions.add.push(add);
            permissions.list.push(list);
            permissions.delete.push(delete);
        }
        Ok(permissions)
    }

    fn want(
        &mut self,
        on: bool,
        action: &str,
        kind: &str,
        resource: &Resource,
        scope: ScopeName<'_>,
    ) -> Result<Option<Permission>, Fault> {
        if !on {
            return Ok(None);
        }
        let ScopeName {
            tenant,
            namespace,
            value,
        } = scope;
        let name = resource.name_in(value);
        let text = format!("{action}:{kind}:{tenant}/{namespace}/{name}");
        let permission: Permission = text.parse().map_err(|error| {
            Fault::bad_request(format!("{name:?} is not a valid name: {error}"))
        })?;
        let list = match resource.optional {
            true => &mut self.optional,
            false => &mut self.required,
        };
        if !list.contains(&permission) {
            list.push(permission.clone());
        }
        Ok(Some(permission))
    }

    pub(super) fn requested(&self) -> RequestedPermissions {
        RequestedPermissions::Exactly {
            required: self.required.clone(),
            optional: self.optional.clone(),
        }
    }

    pub(super) fn rights(&self, granted: &Granted) -> Rights {
        let has = |list: &[Option<Permission>]| {
            let has =
                |one: &Option<Permission>| one.as_ref().is_some_and(|one| granted.allows(one));
            list.iter().map(has).collect()
        };
        Rights {
            publish: has(&self.publish),
            subscribe: has(&self.subscribe),
            read: has(&self.read),
            write: has(&self.write),
            watch: has(&self.watch),
            add: has(&self.add),
            list: has(&self.list),
            delete: has(&self.delete),
        }
    }
}

fn hello(
    app: &App,
    namespace: &str,
    value: &str,
    features: Features,
    names: &[&'static str],
    granted: &Granted,
    rights: &Rights,
) -> String {
    let scope = &app.scope;
    let ttl = scope.caches.iter().filter_map(|cache| {
        let ms = u64::try_from(cache.ttl?.as_millis()).unwrap_or(u64::MAX);
        Some((cache.resource.alias.as_str(), ms))
    });
    let streams = scope
        .streams
        .iter()
        .map(|stream| stream.resource.alias.as_str());
    let left = granted.expires_at().0.saturating_sub(now().0);
    Hello {
        features: names,
        namespace,
        scope_field: &scope.field,
        scope_value: value,
        cache_ttl_ms: ttl.collect(),
        missing: missing(scope, rights),
        principal: features
            .has(Feature::Principal)
            .then_some(&*granted.principal),
        streams: features.has(Feature::Binary).then(|| streams.collect()),
        expires_in_ms: features.has(Feature::Refresh).then_some(left),
    }
    .to_text()
}

/// Returns the aliases of the optional resources that the user cannot fully use. A resource is included if the user
/// lacks permission for any action that the scope file lists for it.
fn missing<'a>(scope: &'a Scope, rights: &Rights) -> Vec<&'a str> {
    let lacks = |wanted: bool, has: &[bool], place: usize| wanted && has.get(place) != Some(&true);
    let streams = scope.streams.iter().enumerate().filter_map(|(place, one)| {
        let lacks = lacks(one.publish, &rights.publish, place)
            || lacks(one.subscribe, &rights.subscribe, place);
        lacks.then_some(&one.resource)
    });
    let caches = scope.caches.iter().enumerate().filter_map(|(place, one)| {
        let lacks = lacks(one.read, &rights.read, place)
            || lacks(one.write, &rights.write, place)
            || lacks(one.watch, &rights.watch, place);
        lacks.then_some(&one.resource)
    });
    let counters = scope
        .counters
        .iter()
        .enumerate()
        .filter_map(|(place, one)| {
            let lacks = lacks(one.add, &rights.add, place)
                || lacks(one.list, &rights.list, place)
                || lacks(one.delete, &rights.delete, place);
            lacks.then_some(&one.resource)
        });
    let all = streams.chain(caches).chain(counters);
    all.map(|one| one.alias.as_str()).collect()
}
