//! Runs a session's loop: reads the browser's messages, polls the work in progress, and sends the results.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use axum::extract::ws::{Message as Frame, Utf8Bytes, WebSocket};
use felix_process::http::Connection;
use futures_util::SinkExt as _;
use tokio::sync::watch;
use tokio::task::unconstrained;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::beat::{Beat, BeatAction, SendProgress};
use super::join::{Joined, Permits, ScopeName, ScopePermissions};
use super::live::Live;
use super::{Goodbye, failed};
use crate::app::App;
use crate::identity::SessionEnd;
use crate::limits::{
    GOODBYE_TIMEOUT, LAST_WRITES_TIMEOUT, RECONNECT_AFTER, RECONNECT_SPREAD, RIGHTS_INTERVAL,
    TICK_INTERVAL,
};
use crate::session::answer::ServerMessage;
use crate::session::fault::{Code, Fault};
use crate::session::features::Feature;
use crate::session::message::Message;
use crate::session::{Shape, Subscribe};
use crate::upstream::calls::read_fault;
use crate::upstream::item::Encoding;
use crate::upstream::reading::Step;

/// Serves a joined browser until either side closes the connection.
pub(super) async fn serve(
    app: &App,
    joined: Joined,
    connection: &Arc<Connection>,
    socket: &mut WebSocket,
) -> Goodbye {
    let name = ScopeName {
        tenant: &app.config.tenant,
        namespace: &joined.namespace,
        value: &joined.value,
    };
    // This cannot fail, because the join built the same permissions.
    let Ok(permissions) = ScopePermissions::of(&app.scope, name) else {
        return Goodbye::Gone;
    };
    app.metrics.sessions.increment(1.0);
    let mut talk = SessionLoop::new(
        Live::new(app.clone(), joined, permissions),
        Arc::clone(connection),
    );
    let goodbye = talk.run(socket).await.err().unwrap_or(Goodbye::Gone);
    app.metrics.sessions.decrement(1.0);
    talk.live.places = Permits::default();
    if !talk.live.session.writes.is_empty() {
        app.sessions.spawn(talk.live.finish(LAST_WRITES_TIMEOUT));
    }
    goodbye
}

/// A session and its socket's state.
struct SessionLoop {
    live: Live,
    beat: Beat,
    connection: Arc<Connection>,
    /// The number of bytes that had been read at the last tick.
    read: u64,
    /// Reports why the session must end.
    ended: EndReceiver,
    /// Events to send, all from one stream. Subscriptions are not polled until this queue is empty.
    outbox: VecDeque<Frame>,
    /// The stream of the events in `outbox`.
    outbox_of: usize,
    /// The arrival time of the oldest event in `outbox`.
    oldest: Option<Instant>,
    /// When the next event may be sent, if the browser asked for a throttle.
    free_at: Duration,
    rights_checked: Duration,
}

type Flow = Result<(), Goodbye>;

type EndReceiver = watch::Receiver<Option<SessionEnd>>;

/// Whether a send had to wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SendDelay {
    AtOnce,
    /// The send waited for the browser to read.
    Late,
}

/// The event that woke the loop.
enum Wakeup {
    Draining,
    Ended(String),
    Received(Option<Result<Frame, axum::Error>>),
    Text(Option<String>),
    Watched(Utf8Bytes),
    Step(Subscribe, Step),
    LinkFree,
    Tick,
}

impl SessionLoop {
    fn new(live: Live, connection: Arc<Connection>) -> Self {
        let now = live.app.uptime();
        let config = &live.app.config;
        Self {
            beat: Beat::new(config.ping_interval_s, config.ping_timeout_s, now),
            read: connection.read(),
            connection,
            ended: live.granted.ended(),
            outbox: VecDeque::new(),
            outbox_of: 0,
            oldest: None,
            free_at: now,
            rights_checked: now,
            live,
        }
    }

    async fn run(&mut self, socket: &mut WebSocket) -> Flow {
        let mut ticks = interval(TICK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let draining = self.live.app.draining.clone();
        loop {
            let wait = self.free_at.saturating_sub(self.live.app.uptime());
            let listens = !self.live.session.is_full();
            let sends = !self.outbox.is_empty();
            let live = &mut self.live;
            let ended = &mut self.ended;
            let wakeup = tokio::select! {
                () = draining.cancelled() => Wakeup::Draining,
                why = over(ended) => Wakeup::Ended(why),
                frame = socket.recv(), if listens => Wakeup::Received(frame),
                wakeup = poll_fn(|cx| poll_live(live, cx, !sends)) => wakeup,
                () = sleep(wait), if sends => Wakeup::LinkFree,
                _ = ticks.tick() => Wakeup::Tick,
            };
            self.handle(wakeup, socket).await?;
        }
    }

    async fn handle(&mut self, wakeup: Wakeup, socket: &mut WebSocket) -> Flow {
        match wakeup {
            Wakeup::Draining => self.drain(socket).await,
            Wakeup::Ended(why) => Err(Goodbye::SignedOut(why)),
            Wakeup::Received(frame) => self.handle_message(frame, socket).await,
            Wakeup::Text(Some(text)) => self.send(socket, Frame::Text(text.into())).await,
            Wakeup::Text(None) => Ok(()),
            Wakeup::Watched(text) => self.send(socket, Frame::Text(text)).await,
            Wakeup::Step(subscribe, step) => self.step(subscribe, step, socket).await,
            Wakeup::LinkFree => self.send_events(socket).await,
            Wakeup::Tick => self.tick(socket).await,
        }
    }

    async fn handle_message(
        &mut self,
        frame: Option<Result<Frame, axum::Error>>,
        socket: &mut WebSocket,
    ) -> Flow {
        let now = self.live.app.uptime();
        self.beat.record_activity(now);
        let message = match frame {
            Some(Ok(Frame::Text(text))) => Message::read(text.as_str()),
            Some(Ok(Frame::Binary(frame))) => Message::read_binary(frame),
            Some(Ok(Frame::Pong(payload))) => {
                if let Some(took) = self.beat.answered(&payload, now) {
                    self.live.app.metrics.browser_rtt(took);
                }
                return Ok(());
            }
            Some(Ok(Frame::Ping(_))) => return Ok(()),
            Some(Ok(Frame::Close(_))) | None => return Err(Goodbye::Gone),
            Some(Err(error)) => return Err(failed(error)),
        };
        for text in self.live.handle_message(message) {
            self.send(socket, Frame::Text(text.into())).await?;
        }
        Ok(())
    }

    async fn step(&mut self, subscribe: Subscribe, step: Step, socket: &mut WebSocket) -> Flow {
        let positions = self.live.session.features.has(Feature::Positions);
        let fault = match step {
            Step::Events(events) => {
                let alias = self.live.stream_alias(subscribe.stream).to_owned();
                let encoding = Encoding {
                    shape: self.live.session.shape(),
                    alias: &alias,
                    slot: subscribe.slot.as_deref(),
                    sub: subscribe.sub,
                };
                self.outbox_of = subscribe.stream;
                self.oldest = events.first().map(|event| event.arrived);
                self.outbox
                    .extend(events.iter().map(|event| event.message(encoding)));
                // If the browser asked for a throttle, the main loop sends the events later, at the allowed rate.
                return match self.live.throttle {
                    Some(_) => Ok(()),
                    None => self.send_events(socket).await,
                };
            }
            Step::Subscribed { start, live, log } => {
                let binary = self.live.session.shape() != Shape::Text;
                let subscribed = ServerMessage::Subscribed {
                    stream: self.live.stream_alias(subscribe.stream).to_owned(),
                    slot: subscribe.slot,
                    shard: subscribe.shard,
                    sub: binary.then_some(subscribe.sub),
                    start_offset: start,
                    live_offset: live,
                    log: log.filter(|_| positions).map(|log| log.to_string()),
                };
                let text = subscribed.to_text();
                return self.send(socket, Frame::Text(text.into())).await;
            }
            Step::LogChanged(_) if !positions => return Ok(()),
            Step::LogChanged(log) => {
                let changed = ServerMessage::LogChanged {
                    stream: self.live.stream_alias(subscribe.stream).to_owned(),
                    slot: subscribe.slot,
                    log: log.to_string(),
                };
                let text = changed.to_text();
                return self.send(socket, Frame::Text(text.into())).await;
            }
            Step::Refused(failed) => {
                let past_end = self.live.session.features.has(Feature::PastEnd);
                read_fault(&failed, Code::SubscribeFailed, past_end)
            }
            Step::Trimmed { oldest } => {
                let message = "records were deleted before they could be read";
                let mut fault = Fault::new(Code::Trimmed, message);
                fault.oldest = Some(oldest);
                fault
            }
            Step::Ended { why } => Fault::new(Code::SubscriptionEnded, why),
        };
        let text = self.live.about(fault, &subscribe).to_text();
        self.send(socket, Frame::Text(text.into())).await
    }

    /// Sends queued events. Returns early after a send that had to wait, or after one event if the browser asked
    /// for a throttle. Returning early lets the main loop keep reading a slow browser's messages.
    async fn send_events(&mut self, socket: &mut WebSocket) -> Flow {
        let app = self.live.app.clone();
        let mut count = 0u64;
        let mut bytes = 0u64;
        while let Some(frame) = self.outbox.pop_front() {
            let size = length(&frame);
            count += 1;
            bytes += size;
            let sent = self.push(socket.feed(frame)).await?;
            if let Some(bits_per_second) = self.live.throttle {
                let seconds = (size * 8) as f64 / bits_per_second;
                let busy = Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX);
                self.free_at = app.uptime().max(self.free_at).saturating_add(busy);
                break;
            }
            if sent == SendDelay::Late {
                break;
            }
        }
        self.push(socket.flush()).await?;
        app.metrics.events.increment(count);
        app.metrics.event_bytes.increment(bytes);
        if let Some(arrived) = self.oldest.take() {
            app.metrics
                .event_relay(self.live.stream_alias(self.outbox_of), arrived.elapsed());
        }
        Ok(())
    }

    async fn send(&mut self, socket: &mut WebSocket, frame: Frame) -> Flow {
        self.push(socket.send(frame)).await.map(drop)
    }

    /// Drives a send to completion, and gives up if the browser stops reading.
    async fn push(
        &mut self,
        sending: impl Future<Output = Result<(), axum::Error>> + Send,
    ) -> Result<SendDelay, Goodbye> {
        // Turn off Tokio's cooperative yielding, so that `Pending` always means that the browser is slow.
        let mut sending = pin!(unconstrained(sending));
        let polled = poll_fn(|cx| Poll::Ready(sending.as_mut().poll(cx))).await;
        if let Poll::Ready(sent) = polled {
            return sent.map(|()| SendDelay::AtOnce).map_err(|_| Goodbye::Gone);
        }
        // Box this future, so that a session needs its memory only in the rare case that a send blocks.
        Box::pin(self.wait(sending)).await.map(|()| SendDelay::Late)
    }

    /// Waits for a blocked send. Gives up when the gateway stops or the sign-in ends.
    async fn wait(
        &mut self,
        mut sending: Pin<&mut (impl Future<Output = Result<(), axum::Error>> + Send)>,
    ) -> Flow {
        let app = self.live.app.clone();
        let patience = self.beat.patience();
        let mut progress = SendProgress::new(patience, self.connection.written(), app.uptime());
        let mut ticks = interval(TICK_INTERVAL);
        let mut stopped = pin!(async {
            app.draining.cancelled().await;
            sleep(GOODBYE_TIMEOUT).await;
        });
        loop {
            let sent = tokio::select! {
                sent = &mut sending => Some(sent),
                why = over(&mut self.ended) => return Err(Goodbye::SignedOut(why)),
                () = &mut stopped => return Err(Goodbye::GoingAway),
                _ = ticks.tick() => None,
            };
            let written = self.connection.written();
            let now = app.uptime();
            match sent {
                Some(sent) => {
                    if progress.has_moved(written, now) {
                        self.beat.record_activity(now);
                    }
                    return sent.map_err(|_| Goodbye::Gone);
                }
                None if progress.is_stuck(written, now) => return Err(Goodbye::DeadPeer),
                None => {}
            }
        }
    }

    async fn tick(&mut self, socket: &mut WebSocket) -> Flow {
        let now = self.live.app.uptime();
        let read = self.connection.read();
        let is_talking = std::mem::replace(&mut self.read, read) != read;
        if is_talking || self.live.session.is_full() {
            // Count the browser as alive: a large message may be arriving, or the gateway itself has stopped reading.
            self.beat.record_activity(now);
        }
        if now.saturating_sub(self.rights_checked) >= RIGHTS_INTERVAL {
            self.rights_checked = now;
            let ended = self.live.recheck_rights();
            if self.live.session.rights.subscribe.get(self.outbox_of) != Some(&true) {
                self.outbox.clear();
            }
            for text in ended {
                self.send(socket, Frame::Text(text.into())).await?;
            }
        }
        match self.beat.due(now) {
            BeatAction::Nothing => Ok(()),
            BeatAction::Dead => Err(Goodbye::DeadPeer),
            BeatAction::Ping(number) => {
                let payload = number.to_le_bytes().to_vec().into();
                self.send(socket, Frame::Ping(payload)).await
            }
        }
    }

    /// Tells the browser that the gateway is stopping, answers its pending writes, and ends the session.
    async fn drain(&mut self, socket: &mut WebSocket) -> Flow {
        if self.live.session.features.has(Feature::Drain) {
            let spread = u64::try_from(RECONNECT_SPREAD.as_millis()).unwrap_or(u64::MAX);
            // If the random source fails, all browsers get the same delay. They then reconnect together, which
            // still works.
            let spread = getrandom::u64().unwrap_or(0) % spread.max(1);
            let least = u64::try_from(RECONNECT_AFTER.as_millis()).unwrap_or(u64::MAX);
            let reconnect_after_ms = least.saturating_add(spread);
            let text = ServerMessage::GoingAway { reconnect_after_ms }.to_text();
            self.send(socket, Frame::Text(text.into())).await?;
        }
        let answering = async {
            while !self.live.session.writes.is_empty() {
                let live = &mut self.live;
                if let Some(text) = poll_fn(|cx| live.poll_write(cx)).await {
                    let sent = socket.send(Frame::Text(text.into())).await;
                    sent.map_err(|_| Goodbye::Gone)?;
                }
            }
            Ok::<_, Goodbye>(())
        };
        let _ = timeout(crate::limits::DRAIN_WRITES_TIMEOUT, answering).await;
        Err(Goodbye::GoingAway)
    }
}

fn poll_live(live: &mut Live, cx: &mut Context<'_>, reads: bool) -> Poll<Wakeup> {
    if let Poll::Ready(text) = live.poll_write(cx) {
        return Poll::Ready(Wakeup::Text(text));
    }
    if let Poll::Ready(text) = live.poll_asked(cx) {
        return Poll::Ready(Wakeup::Text(Some(text)));
    }
    if let Poll::Ready(text) = live.poll_shard_count(cx) {
        return Poll::Ready(Wakeup::Text(Some(text)));
    }
    if let Poll::Ready(text) = live.poll_watch(cx) {
        return Poll::Ready(Wakeup::Watched(text));
    }
    if reads && let Poll::Ready((subscribe, step)) = live.poll_reading(cx) {
        return Poll::Ready(Wakeup::Step(subscribe, step));
    }
    Poll::Pending
}

/// Waits until a session must end, and says why.
async fn over(ended: &mut EndReceiver) -> String {
    match ended.wait_for(Option::is_some).await {
        Ok(why) => why.as_ref().map(ToString::to_string).unwrap_or_default(),
        Err(_) => "the session is over".to_owned(),
    }
}

fn length(frame: &Frame) -> u64 {
    let bytes = match frame {
        Frame::Text(text) => text.len(),
        Frame::Binary(bytes) | Frame::Ping(bytes) | Frame::Pong(bytes) => bytes.len(),
        Frame::Close(_) => 0,
    };
    bytes as u64
}
