//! SASL login: the client picks a mechanism and sends a credential, and repeats this before its login expires.

mod oauthbearer;
mod plain;
mod scram;
mod verdict;

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use felix_auth::scram::Mechanism as Scram;
use kafka_protocol::messages::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};

use self::verdict::LoginFailed;
use crate::api::{Call, EncodedResponse, Head, Unreadable, decode, encode, text};
use crate::connection::Work;
use crate::limits::{LOGIN_LIFE_MAX, REFUSED_LOGIN_PAUSE, SASL_BYTES_MAX};
use crate::listener::{ListenerContext, now};
use crate::login::SharedLogin;
use crate::wire::codes::{
    ILLEGAL_SASL_STATE, NONE, SASL_AUTHENTICATION_FAILED, UNSUPPORTED_SASL_MECHANISM,
};

/// How a client proves who it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mechanism {
    /// SASL/PLAIN, with the tenant as user name and a token as password.
    Plain,
    /// A bearer token.
    OAuthBearer,
    /// A user name and a proof of its password.
    Scram(Scram),
}

const MECHANISMS: [(&str, Mechanism); 4] = [
    ("PLAIN", Mechanism::Plain),
    ("OAUTHBEARER", Mechanism::OAuthBearer),
    (Scram::Sha256.name(), Mechanism::Scram(Scram::Sha256)),
    (Scram::Sha512.name(), Mechanism::Scram(Scram::Sha512)),
];

/// The state of a SASL exchange.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Exchange {
    /// No mechanism is chosen.
    #[default]
    Idle,
    /// A mechanism is chosen, and the listener waits for the credential.
    Chosen(Mechanism),
    /// The client's first SCRAM message, given here, was answered, and the listener waits for the proof.
    Challenged(Scram, String),
    /// The token was refused for this reason, and the listener waits for the client's acknowledgement.
    Refused(String),
}

/// The outcome of one SASL message.
#[derive(Debug)]
pub(crate) struct SaslOutcome {
    /// The next state of the exchange.
    pub(crate) exchange: Exchange,
    /// The new login, if the exchange succeeded.
    pub(crate) login: Option<Arc<SharedLogin>>,
}

/// The secret that a client presents, and its tenant if it names one.
#[derive(PartialEq, Eq)]
pub(crate) struct Credential {
    pub(crate) tenant: Option<String>,
    pub(crate) secret: String,
}

impl std::fmt::Debug for Credential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credential")
            .field("tenant", &self.tenant)
            .finish_non_exhaustive()
    }
}

/// Why a login is refused, for the client to read. It never says whether a tenant exists.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct LoginRefused(pub(crate) String);

/// Answers SaslHandshake, which chooses a mechanism.
///
/// # Errors
/// [`Unreadable`] if the request is malformed.
pub(crate) fn handshake(
    call: &Call,
    before: &Exchange,
) -> Result<(EncodedResponse, Exchange), Unreadable> {
    let request: SaslHandshakeRequest = decode(call)?;
    let known = MECHANISMS
        .iter()
        .find(|(name, _)| *name == request.mechanism.as_str());
    let (error, exchange) = match known {
        _ if *before != Exchange::Idle => (ILLEGAL_SASL_STATE, Exchange::Idle),
        Some((_, mechanism)) => (NONE, Exchange::Chosen(*mechanism)),
        None => (UNSUPPORTED_SASL_MECHANISM, Exchange::Idle),
    };
    let names = MECHANISMS.iter().map(|(name, _)| text(name)).collect();
    let body = SaslHandshakeResponse::default()
        .with_error_code(error)
        .with_mechanisms(names);
    let mut answer = encode(&call.head, &body).map_err(Unreadable::Undecodable)?;
    answer.close = error != NONE;
    Ok((answer, exchange))
}

/// Handles SaslAuthenticate. `before` is the connection's current login, if it has one.
///
/// # Errors
/// [`Unreadable`] if the request is malformed.
pub(crate) fn authenticate(
    shared: &Arc<ListenerContext>,
    peer: SocketAddr,
    call: Call,
    exchange: Exchange,
    before: Option<Arc<SharedLogin>>,
) -> Result<Work<EncodedResponse>, Unreadable> {
    let request: SaslAuthenticateRequest = decode(&call)?;
    let shared = Arc::clone(shared);
    let step = Step {
        head: Some(call.head),
        peer,
        before,
    };
    Ok(Box::pin(async move {
        step.judge(&shared, exchange, &request.auth_bytes).await
    }))
}

/// Handles a SASL message that follows a version 0 handshake. Neither it nor its response has a header.
pub(crate) fn authenticate_bare(
    shared: &Arc<ListenerContext>,
    peer: SocketAddr,
    message: Bytes,
    exchange: Exchange,
    before: Option<Arc<SharedLogin>>,
) -> Work<EncodedResponse> {
    let shared = Arc::clone(shared);
    let step = Step {
        head: None,
        peer,
        before,
    };
    Box::pin(async move { step.judge(&shared, exchange, &message).await })
}

struct Step {
    /// The request's header. `None` after a version 0 handshake, where SASL messages have no header.
    head: Option<Head>,
    peer: SocketAddr,
    before: Option<Arc<SharedLogin>>,
}

impl Step {
    async fn judge(
        &self,
        shared: &ListenerContext,
        exchange: Exchange,
        bytes: &Bytes,
    ) -> EncodedResponse {
        let mechanism = match exchange {
            Exchange::Chosen(mechanism) => mechanism,
            Exchange::Challenged(mechanism, first) => {
                return Box::pin(self.check_proof(shared, mechanism, first, bytes)).await;
            }
            Exchange::Refused(why) => return self.refused(shared, &why).await,
            Exchange::Idle => {
                let body = SaslAuthenticateResponse::default()
                    .with_error_code(ILLEGAL_SASL_STATE)
                    .with_error_message(Some(text("choose a mechanism with SaslHandshake first")));
                return self.ended(&body);
            }
        };
        let credential = if bytes.len() > SASL_BYTES_MAX {
            Err(LoginRefused(format!(
                "a SASL message of {} bytes is too long",
                bytes.len()
            )))
        } else {
            match mechanism {
                Mechanism::Plain => plain::read(bytes),
                Mechanism::OAuthBearer => oauthbearer::read(bytes),
                Mechanism::Scram(mechanism) => {
                    return Box::pin(self.challenge(shared, mechanism, bytes)).await;
                }
            }
        };
        let judged = match credential {
            Ok(credential) => match verdict::judge(shared, self.peer, credential).await {
                Ok(login) => Ok(login),
                Err(LoginFailed::Refused(refused)) => Err(refused),
                Err(LoginFailed::Unchecked(why)) => return self.disconnect(&why),
            },
            Err(refused) => Err(refused),
        };
        match judged.and_then(|login| self.same_as_before(login)) {
            Ok(login) => self.welcome(login, Bytes::new()),
            Err(refused) if mechanism == Mechanism::OAuthBearer => {
                // OAUTHBEARER first sends an error challenge, which the client must acknowledge.
                let body = SaslAuthenticateResponse::default()
                    .with_error_message(None)
                    .with_auth_bytes(oauthbearer::refusal(&refused));
                let judged = SaslOutcome {
                    exchange: Exchange::Refused(refused.0),
                    login: None,
                };
                self.answer(&body, judged, false)
            }
            Err(refused) => self.refused(shared, &refused.0).await,
        }
    }

    /// Refuses a renewed login whose principal differs from the previous login's. An anonymous connection may log in as
    /// any principal.
    fn same_as_before(&self, login: Arc<SharedLogin>) -> Result<Arc<SharedLogin>, LoginRefused> {
        let other = self.before.as_ref().filter(|before| {
            !before.anonymous
                && (before.principal.tenant != login.principal.tenant
                    || before.principal.subject != login.principal.subject)
        });
        match other {
            None => Ok(login),
            Some(_) => Err(LoginRefused(
                "a login must be renewed by the same principal; open a new connection to change it"
                    .to_owned(),
            )),
        }
    }

    fn welcome(&self, login: Arc<SharedLogin>, message: Bytes) -> EncodedResponse {
        let life = login.principal.expires_at_ms.0.saturating_sub(now().0);
        // Report a lifetime of at least 1 ms, because 0 means that the login never expires.
        let longest = LOGIN_LIFE_MAX.as_millis().try_into().unwrap_or(i64::MAX);
        let life = i64::try_from(life).unwrap_or(longest).clamp(1, longest);
        let mut body = SaslAuthenticateResponse::default()
            .with_error_message(None)
            .with_auth_bytes(message);
        if self.head.as_ref().is_some_and(|head| head.version >= 1) {
            body.session_lifetime_ms = life;
        }
        let judged = SaslOutcome {
            exchange: Exchange::Idle,
            login: Some(login),
        };
        self.answer(&body, judged, false)
    }

    async fn refused(&self, shared: &ListenerContext, why: &str) -> EncodedResponse {
        shared.metrics.logins_refused.increment(1);
        tracing::info!(peer = %self.peer, why, "a login was refused");
        tokio::time::sleep(REFUSED_LOGIN_PAUSE).await;
        let body = SaslAuthenticateResponse::default()
            .with_error_code(SASL_AUTHENTICATION_FAILED)
            .with_error_message(Some(text(why)));
        self.ended(&body)
    }

    /// Closes the connection without an answer. Clients then try again, whereas a refusal is fatal to some.
    fn disconnect(&self, why: &str) -> EncodedResponse {
        tracing::warn!(peer = %self.peer, why, "cannot check a login now");
        EncodedResponse {
            parts: Vec::new(),
            ..self.ended(&SaslAuthenticateResponse::default())
        }
    }

    fn ended(&self, body: &SaslAuthenticateResponse) -> EncodedResponse {
        let judged = SaslOutcome {
            exchange: Exchange::Idle,
            login: None,
        };
        self.answer(body, judged, true)
    }

    fn answer(
        &self,
        body: &SaslAuthenticateResponse,
        judged: SaslOutcome,
        close: bool,
    ) -> EncodedResponse {
        let mut answer = match &self.head {
            Some(head) => encode(head, body).unwrap_or_default(),
            // After a version 0 handshake the response has no error field, so refuse the login by closing the
            // connection.
            None if close => EncodedResponse::default(),
            None => {
                let length = u32::try_from(body.auth_bytes.len())
                    .unwrap_or(0)
                    .to_be_bytes();
                EncodedResponse::of([&length[..], &body.auth_bytes[..]].concat().into())
            }
        };
        answer.close |= close;
        answer.login = Some(judged);
        answer
    }
}
