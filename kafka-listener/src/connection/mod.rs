//! Serves one connection in one task, and sends responses in request order.

mod budget;
mod clock;
mod frames;
mod outbox;
mod pending;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use felix_process::Admitted;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep_until};

pub(crate) use self::budget::Budgets;
use self::budget::{Budget, Reservation};
use self::clock::{AwaitedEvents, Clock, Timeout};
use self::frames::Frames;
use self::outbox::Outbox;
pub(crate) use self::pending::{Pending, Weight, Work};
use crate::api::{self, Call, EncodedResponse, Head, RequestContext};
use crate::limits::{
    CONTROL_FRAME_BYTES_MAX, FRAME_BYTES_BEFORE_AUTH, FRAME_BYTES_MAX, UNANSWERED_MAX,
    UNSENT_BYTES_MAX,
};
use crate::listener::{ListenerContext, now};
use crate::sasl::{self, Exchange};
use crate::wire::api::Api;
use crate::wire::header::{HEADER_BYTES_MIN, Header};

/// Why the listener closes a connection.
#[derive(Debug, thiserror::Error)]
enum Closed {
    #[error("the client disconnected: {0}")]
    Gone(#[from] std::io::Error),
    #[error(transparent)]
    TooLong(#[from] frames::TooLong),
    #[error("malformed {api} request: {why}")]
    Malformed { api: &'static str, why: String },
    #[error("{api} version {version} is not supported; use {min} to {max}")]
    Version {
        api: &'static str,
        version: i16,
        min: i16,
        max: i16,
    },
    #[error("API key {0} is not supported")]
    Unserved(i16),
    #[error("the client sent {api} before logging in")]
    NotLoggedIn { api: &'static str },
    #[error("the login expired")]
    Expired,
    #[error("the login was revoked")]
    Revoked,
    #[error("the user has new rules, which apply from its next login")]
    NewRules,
    #[error("timed out after {0:?}")]
    Late(Duration),
}

/// A response, with the memory reservation of its request.
struct Finished {
    answer: EncodedResponse,
    began: Instant,
    _reservation: Reservation,
}

struct ClientConnection {
    shared: Arc<ListenerContext>,
    peer: SocketAddr,
    context: Option<Arc<RequestContext>>,
    exchange: Exchange,
    /// The version of the last SaslHandshake.
    handshake_version: i16,
    needs_rewind: bool,
    pending: Pending<Finished>,
    outbox: Outbox,
    clock: Clock,
    /// A SASL step is running. Later requests wait, because they belong to the login that it produces.
    authenticating: bool,
    /// The connection reads no more requests, but answers those it has read.
    closing: bool,
}

/// Serves a connection until either side ends it.
pub(crate) async fn serve<S>(
    stream: S,
    peer: SocketAddr,
    admitted: &Admitted,
    shared: Arc<ListenerContext>,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send,
{
    let (mut reader, mut writer) = tokio::io::split(stream);
    let mut connection = ClientConnection::new(peer, shared);
    let mut frames = Frames::new(connection.budget());
    match connection
        .run(admitted, &mut frames, &mut reader, &mut writer)
        .await
    {
        Ok(()) | Err(Closed::Gone(_)) => {}
        Err(why) => connection.log_close(&why),
    }
}

impl ClientConnection {
    fn new(peer: SocketAddr, shared: Arc<ListenerContext>) -> Self {
        let context = shared
            .anonymous_for(peer)
            .map(|login| RequestContext::new(&shared, login, peer, None));
        Self {
            shared,
            peer,
            context,
            exchange: Exchange::default(),
            handshake_version: 1,
            needs_rewind: false,
            pending: Pending::new(|finished| finished.answer.bytes(), UNSENT_BYTES_MAX),
            outbox: Outbox::default(),
            clock: Clock::new(),
            authenticating: false,
            closing: false,
        }
    }

    async fn run<R, W>(
        &mut self,
        admitted: &Admitted,
        frames: &mut Frames,
        reader: &mut R,
        writer: &mut W,
    ) -> Result<(), Closed>
    where
        R: AsyncRead + Unpin,
        W: AsyncWrite + Unpin,
    {
        let draining = self.shared.draining.clone();
        let mut stranger = Some(admitted);
        loop {
            if let Some(admitted) = stranger.take_if(|_| self.context.is_some()) {
                admitted.note_login();
            }
            while self.takes_more() {
                let Some((frame, reservation)) = frames.next(self.frame_limit())? else {
                    break;
                };
                self.handle_frame(frame, reservation)?;
            }
            if self.closing && self.pending.is_empty() && self.outbox.is_empty() {
                return Ok(());
            }
            let reads = self.takes_more();
            // Pause the request timeout while the listener is not reading, unless that is the client's fault for not
            // reading its responses.
            frames.run_timeout(reads || !self.has_room());
            let Timeout {
                length: late,
                deadline,
            } = self.clock.due(AwaitedEvents {
                frame: frames.due(),
                sends: !self.outbox.is_empty(),
                answers: !self.pending.is_empty(),
                login: self.context.is_none(),
            });
            tokio::select! {
                biased;
                sent = self.outbox.send(writer), if !self.outbox.is_empty() => {
                    sent?;
                    self.clock.sent();
                }
                finished = self.pending.next(), if !self.pending.is_empty() && self.has_room() => {
                    if self.answered(finished) {
                        frames.move_to(self.budget());
                    }
                }
                () = draining.cancelled(), if !self.closing => self.closing = true,
                more = frames.fill(reader), if reads => {
                    self.clock.received();
                    if !more? {
                        // Finish the requests already received: a producer with `acks=0` may send and disconnect at
                        // once.
                        self.closing = true;
                        self.clock.ended();
                    }
                }
                () = sleep_until(deadline) => {
                    if self.clock.muted.take().is_none() {
                        return Err(Closed::Late(late));
                    }
                }
            }
        }
    }

    fn has_room(&self) -> bool {
        self.outbox.bytes() < UNSENT_BYTES_MAX
    }

    fn takes_more(&self) -> bool {
        !self.closing
            && !self.authenticating
            && self.clock.muted.is_none()
            && self.pending.len() < UNANSWERED_MAX
            && self.outbox.bytes() + self.pending.done_bytes() < UNSENT_BYTES_MAX
    }

    fn frame_limit(&self) -> usize {
        if self.context.is_some() {
            FRAME_BYTES_MAX
        } else {
            FRAME_BYTES_BEFORE_AUTH
        }
    }

    /// The memory budget that this connection's requests use.
    fn budget(&self) -> Budget {
        match &self.context {
            Some(context) => self.shared.budgets.of(context.login.tenant()),
            None => self.shared.budgets.unauthenticated(),
        }
    }

    /// Queues a response for sending. Returns `true` if the connection now has a new login.
    fn answered(&mut self, finished: Finished) -> bool {
        let EncodedResponse {
            parts,
            throttle,
            close,
            login,
        } = finished.answer;
        let took = finished.began.elapsed();
        self.shared
            .metrics
            .request_seconds
            .record(took.as_secs_f64());
        if self.outbox.is_empty() {
            self.clock.sent();
        }
        for part in parts {
            self.outbox.push(part);
        }
        let mut moves = false;
        if let Some(outcome) = login {
            self.authenticating = false;
            self.exchange = outcome.exchange;
            if let Some(login) = outcome.login {
                self.context = Some(RequestContext::new(
                    &self.shared,
                    login,
                    self.peer,
                    self.context.as_deref(),
                ));
                moves = true;
            }
        }
        self.closing |= close;
        if !throttle.is_zero() {
            self.shared.metrics.throttled.increment(1);
            self.clock.muted = Some(Instant::now() + throttle);
        }
        moves
    }

    /// Decodes a frame and starts its request.
    fn begin(&mut self, frame: Bytes) -> Result<(Handling, Weight), Closed> {
        if self.handshake_version == 0 && self.exchange != Exchange::Idle {
            let exchange = std::mem::take(&mut self.exchange);
            let before = self
                .context
                .as_ref()
                .map(|context| Arc::clone(&context.login));
            let work = sasl::authenticate_bare(&self.shared, self.peer, frame, exchange, before);
            self.authenticating = true;
            return Ok((Handling::Later(work), Weight::Light));
        }
        let length = frame.len();
        let malformed = |api: &'static str, why: &dyn std::fmt::Display| Closed::Malformed {
            api,
            why: why.to_string(),
        };
        if length < HEADER_BYTES_MIN {
            return Err(malformed("Kafka", &"it is shorter than a header"));
        }
        let (header, body) = Header::read(frame).map_err(|why| malformed("Kafka", &why))?;
        let api = Api::from_key(header.key).ok_or(Closed::Unserved(header.key))?;
        if length > CONTROL_FRAME_BYTES_MAX && api != Api::Produce {
            return Err(malformed(
                api.name(),
                &format!("{length} bytes is over the size limit"),
            ));
        }
        let call = Call {
            head: Head {
                api,
                version: header.version,
                correlation: header.correlation,
                client_id: header.client_id,
            },
            body,
        };
        Ok((self.work(call)?, api.weight()))
    }

    fn handle_frame(&mut self, frame: Bytes, reservation: Reservation) -> Result<(), Closed> {
        self.shared.metrics.requests.increment(1);
        let began = Instant::now();
        let (work, weight) = self.begin(frame)?;
        match work {
            Handling::Now(answer) => self.pending.push_done(Finished {
                answer,
                began,
                _reservation: reservation,
            }),
            Handling::Later(work) => {
                let work = async move {
                    Finished {
                        answer: work.await,
                        began,
                        _reservation: reservation,
                    }
                };
                self.pending.push(Box::pin(work), weight);
            }
        }
        Ok(())
    }

    fn work(&mut self, call: Call) -> Result<Handling, Closed> {
        let Head { api, version, .. } = call.head;
        let malformed = |why: api::Unreadable| Closed::Malformed {
            api: api.name(),
            why: why.to_string(),
        };
        if api == Api::ApiVersions {
            self.needs_rewind = api::api_versions::needs_rewind(&call);
            // Accept any version, because clients use this request to discover the supported ones.
            return api::api_versions::answer(&call)
                .map(Handling::Now)
                .map_err(malformed);
        }
        if !api.serves(version) {
            let (min, max) = api.versions();
            return Err(Closed::Version {
                api: api.name(),
                version,
                min,
                max,
            });
        }
        if api == Api::SaslHandshake {
            let exchange = std::mem::take(&mut self.exchange);
            let (answer, exchange) = sasl::handshake(&call, &exchange).map_err(malformed)?;
            self.exchange = exchange;
            self.handshake_version = version;
            return Ok(Handling::Now(answer));
        }
        if api == Api::SaslAuthenticate {
            let exchange = std::mem::take(&mut self.exchange);
            let before = self
                .context
                .as_ref()
                .map(|context| Arc::clone(&context.login));
            let work = sasl::authenticate(&self.shared, self.peer, call, exchange, before)
                .map_err(malformed)?;
            self.authenticating = true;
            return Ok(Handling::Later(work));
        }
        let Some(context) = &self.context else {
            return Err(Closed::NotLoggedIn { api: api.name() });
        };
        if context.login.is_expired(now()) {
            return Err(Closed::Expired);
        }
        if !context.login.is_valid(&self.shared.names, now()) {
            return Err(Closed::Revoked);
        }
        if context.login.has_new_rules(&self.shared.names) {
            return Err(Closed::NewRules);
        }
        context
            .needs_rewind
            .store(self.needs_rewind, Ordering::Relaxed);
        api::begin(context, call)
            .map(Handling::Later)
            .map_err(malformed)
    }

    /// Counts a closed connection and logs the reason. The log level depends on whether an operator should act.
    fn log_close(&self, why: &Closed) {
        let peer = self.peer;
        let metrics = &self.shared.metrics;
        match why {
            Closed::Gone(_) | Closed::Late(_) => {
                tracing::debug!(%peer, %why, "closed a connection")
            }
            Closed::TooLong(_) | Closed::Malformed { .. } => {
                metrics.malformed.increment(1);
                tracing::warn!(%peer, %why, "closed a connection");
            }
            Closed::Version { .. } | Closed::Unserved(_) => {
                metrics.unserved.increment(1);
                tracing::warn!(%peer, %why, "closed a connection");
            }
            Closed::NotLoggedIn { .. } | Closed::NewRules => {
                tracing::info!(%peer, %why, "closed a connection")
            }
            Closed::Expired | Closed::Revoked => {
                metrics.sessions_expired.increment(1);
                tracing::info!(%peer, %why, "closed a connection");
            }
        }
    }
}

enum Handling {
    Now(EncodedResponse),
    Later(Work<EncodedResponse>),
}
