//! Connects a client with the current settings, and maps its errors to exit statuses.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use felix_auth::Audience;
use felix_client::{
    CacheFailed, Client, CommitFailed, ConnectFailed, Error, PublishFailed, ReconnectPolicy, Retry,
};
use parking_lot::Mutex;
use tokio::net::{TcpStream, UdpSocket, lookup_host};
use tokio::time::{Instant, sleep};

use super::App;
use super::credential::Tokens;
use crate::api::{CERTIFICATE_HINT, UNREACHABLE_HINT, unreachable_hint};
use crate::credentials::Source;
use crate::exit::{Exit, Failure};
use crate::settings::{Origin, Settings, read_token, trimmed};
use crate::trust::trust_brokers;

/// The first pause between attempts of `--wait`. It doubles after each attempt.
const PAUSE: Duration = Duration::from_millis(100);
/// Longest pause between two attempts.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// How long connecting may take before [`diagnose`] looks for the cause.
const SLOW_CONNECT: Duration = Duration::from_millis(300);

/// Connects to the brokers of these settings.
///
/// # Errors
/// When the settings are incomplete, or no broker accepts the token.
pub(crate) async fn connect(app: &App, settings: &Settings) -> Result<Client, Failure> {
    connect_with(app, settings, ReconnectPolicy::default()).await
}

/// Like [`connect`], but with a given policy for lost connections and refused writes.
pub(super) async fn connect_with(
    app: &App,
    settings: &Settings,
    policy: ReconnectPolicy,
) -> Result<Client, Failure> {
    let connecting = Box::pin(builder(app, settings).await?.reconnect(policy).connect());
    tokio::select! {
        connected = connecting => Ok(connected?),
        Some(failure) = diagnose(app, settings.brokers()?) => Err(failure),
    }
}

/// Returns a failure if all brokers are on this machine and none of them is listening. Without this check, the user
/// would wait for QUIC's timeout.
async fn diagnose(app: &App, brokers: &[String]) -> Option<Failure> {
    sleep(SLOW_CONNECT).await;
    let list = brokers.join(", ");
    for broker in brokers {
        for address in lookup_host(broker).await.ok()? {
            if !address.ip().is_loopback() {
                app.output.note(&format!("connecting to {list}"));
                return None;
            }
            let socket = UdpSocket::bind((address.ip(), 0)).await.ok()?;
            socket.connect(address).await.ok()?;
            // Send one byte. A broker ignores it, and a closed port answers with an error.
            socket.send(&[0]).await.ok()?;
            sleep(Duration::from_millis(10)).await;
            socket
                .take_error()
                .ok()?
                .filter(|error| error.kind() == std::io::ErrorKind::ConnectionRefused)?;
            // Try TCP too, because a tunnel listens only on TCP.
            TcpStream::connect(address).await.err()?;
        }
    }
    let message = format!("no broker answered (nothing listens at {list})");
    Some(
        Failure::new(Exit::Unavailable, message)
            .with_code("unreachable")
            .with_hint(UNREACHABLE_HINT),
    )
}

/// Returns a client builder that is configured from the settings.
///
/// # Errors
/// When the settings are incomplete, or there is no token.
pub(crate) async fn builder(
    app: &App,
    settings: &Settings,
) -> Result<felix_client::Builder, Failure> {
    let mut builder = Client::builder();
    let output = app.output;
    // Do not pass on broker addresses from a credentials file. The client reads that file itself, so it notices when
    // brokers are added.
    if settings.origin("brokers") != Origin::Credentials {
        builder = builder.brokers(settings.brokers()?.iter().cloned());
    }
    builder = builder
        .tenant(settings.tenant()?)
        .namespace(settings.namespace())
        .on_token_failure(move |error| output.warn(&format!("the token was not renewed: {error}")))
        .forward(app.global.forward)
        .connect_timeout(app.timeout())
        .request_timeout(app.timeout());
    let invalid = |failure: Failure| failure.with_code("invalid_config");
    if let Some(file) = settings.ca_file() {
        builder = trust_brokers(builder, file).map_err(invalid)?;
    }
    if let Some(name) = settings.server_name() {
        builder = builder.server_name(name);
    }
    if let Some(file) = settings.credentials_file() {
        builder = builder
            .with_credentials(file)
            .map_err(ConnectFailed::from)?;
    }
    if let Some(identity) = settings.client_identity()? {
        builder = identity.present(builder).map_err(invalid)?;
    }
    Ok(match app.tokens(settings, Audience::Broker)? {
        // Read the file for each new token, so that it can be replaced without a restart.
        Tokens::File(file) => {
            read_token(&file)?;
            builder.token_provider(move || {
                let read = read_token(&file).map(|token| token.reveal().to_owned());
                async move { read }
            })
        }
        Tokens::Renewed(source) => {
            // Get the first token now, so that a failure keeps its code and hint.
            let first = Mutex::new(Some(source.token().await?));
            tokio::spawn(Source::follow_members(Arc::downgrade(&source)));
            builder.token_provider(move || {
                let first = first.lock().take();
                let source = Arc::clone(&source);
                async move {
                    let token = match first {
                        Some(token) => Ok(token),
                        None => source.next_token().await,
                    };
                    Ok::<_, Failure>(token?.reveal().to_owned())
                }
            })
        }
        Tokens::Given(token) => builder.token(trimmed(token.reveal())?.reveal()),
    })
}

pub(crate) const TOKEN_HINT: &str = "`felixctl whoami` shows the token's claims; `felixctl login` signs you in again. Removing a rule revokes \
    its holders' tokens: an account must be enabled and have some right to get a new one, and `felixctl dev` needs a restart";

const SILENCE_HINT: &str = "clients reach brokers over UDP (QUIC) or TCP; open that port, and run `felixctl doctor` to see whether they are up";

/// Whether a quota refused the request, or the connection for it.
fn is_over_quota(error: &Error) -> bool {
    let attempts = error.attempts().iter();
    let mut reasons = attempts
        .filter_map(|it| it.reason.as_deref())
        .chain(error.reason());
    reasons.any(|reason| matches!(reason, "quota_exceeded" | "tenant_quota"))
}

/// Whether a broker gave no answer at all, as when a firewall drops its packets.
fn is_silent(error: &Error) -> bool {
    error.attempts().iter().any(|attempt| attempt.is_silent)
}

/// Converts a client error to a message and an exit status.
pub(crate) fn failure(error: &Error) -> Failure {
    let exit = exit_of(error);
    let text = error.to_string();
    // The client's error text starts with the error code. Strip the code, because `Failure` adds it again after the
    // message.
    let said = text
        .strip_prefix(error.code())
        .and_then(|rest| rest.strip_prefix(": "));
    let failure = Failure::new(exit, said.unwrap_or(&text)).with_code(error.code());
    let failure = match found_instead(error) {
        Some((name, number)) => failure.with_detail(name, number),
        None => failure,
    };
    match (error.code(), exit) {
        ("invalid_request", _) if error.reason() == Some("not_durable") => {
            failure.with_hint("`felixctl sub STREAM --from earliest` shows what is still in memory")
        }
        ("unreachable" | "overloaded", _) if is_over_quota(error) => {
            failure.with_hint("a quota is used up; see `felixctl quota --help`")
        }
        ("unreachable", _) => match unreachable_hint(&text) {
            UNREACHABLE_HINT if is_silent(error) => failure.with_hint(SILENCE_HINT),
            hint => failure.with_hint(hint),
        },
        ("certificate_required" | "certificate_refused", _) => failure.with_hint(CERTIFICATE_HINT),
        ("unauthenticated" | "revoked", _) => failure.with_hint(TOKEN_HINT),
        ("forbidden", _) => failure
            .with_hint("`felixctl auth explain ACTION OBJECT` says which permission is missing"),
        // The broker's messages for these codes describe a write, but this request was a read.
        ("quorum_timeout" | "leadership_lost", Exit::Unavailable) => Failure {
            message: "a majority of the shard's replicas did not answer".into(),
            ..failure.with_hint("nothing was changed; `felixctl broker ls` shows which are down")
        },
        (_, Exit::OutcomeUnknown) => {
            failure.with_hint("the write may have been made; check before trying again")
        }
        _ => failure,
    }
}

/// If a conditional write failed, returns the actual version or offset that the broker found, with its JSON field name.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "only these errors report a failed condition"
)]
fn found_instead(error: &Error) -> Option<(&'static str, Option<u64>)> {
    match error {
        Error::Cache(CacheFailed::VersionMismatch { current_version }) => {
            Some(("current_version", *current_version))
        }
        Error::Commit(CommitFailed::VersionMismatch {
            current_version, ..
        }) => Some(("current_version", *current_version)),
        Error::Commit(CommitFailed::OffsetMismatch { next }) => Some(("next_offset", Some(*next))),
        Error::Publish(PublishFailed::OffsetMismatch { next, .. }) => {
            Some(("next_offset", Some(*next)))
        }
        _ => None,
    }
}

fn exit_of(error: &Error) -> Exit {
    if error.retry() == Retry::OutcomeUnknown {
        return Exit::OutcomeUnknown;
    }
    match error.code() {
        "invalid_config" | "no_token" | "malformed" => Exit::Usage,
        "not_found" | "too_old" | "in_future" => Exit::NotFound,
        "unauthenticated"
        | "forbidden"
        | "revoked"
        | "certificate_required"
        | "certificate_refused"
        | "limit_exceeded"
        | "too_large"
        | "invalid_request" => Exit::Refused,
        "offset_mismatch" | "version_mismatch" | "stale_claim" => Exit::Conflict,
        "unreachable" | "overloaded" if is_over_quota(error) => Exit::Refused,
        "unreachable" => Exit::Unavailable,
        _ if error.retry().is_safe() => Exit::Unavailable,
        _ => Exit::Failed,
    }
}

macro_rules! from_client_errors {
    ($($error:ident),*) => {$(
        impl From<felix_client::$error> for Failure {
            fn from(error: felix_client::$error) -> Self {
                failure(&error.into())
            }
        }
    )*};
}
from_client_errors!(
    ConnectFailed,
    PublishFailed,
    ReadFailed,
    CacheFailed,
    CommitFailed,
    CallFailed
);

/// Whether the failure means that the stream or cache does not exist. A missing offset does not count.
pub(super) fn is_unknown_name(failure: &Failure) -> bool {
    failure.exit == Exit::NotFound && failure.code.as_deref() == Some("not_found")
}

/// Retries while the stream or cache does not exist, for as long as `--wait` allows.
pub(crate) async fn waiting<T, F: Future<Output = Result<T, Failure>>>(
    wait: Option<Duration>,
    what: &str,
    mut attempt: impl FnMut() -> F,
) -> Result<T, Failure> {
    let deadline = Instant::now() + wait.unwrap_or_default();
    let mut pause = PAUSE;
    loop {
        let failure = match attempt().await {
            Err(failure) if is_unknown_name(&failure) => failure,
            answer => return answer,
        };
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(match wait {
                Some(_) => Failure {
                    exit: Exit::Unavailable,
                    ..failure
                }
                .with_hint(format!("{what} did not appear in time")),
                None => failure.with_hint("add --wait to wait until it exists"),
            });
        }
        if pause == PAUSE {
            eprintln!("waiting for {what} to exist");
        }
        sleep(pause.min(left)).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}
