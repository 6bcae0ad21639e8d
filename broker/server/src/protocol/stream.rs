//! Holds the state of one authenticated stream.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use felix_wire::error::Failure;
use felix_wire::message::PublishWidth;
use felix_wire::negotiate::Peer;
use felix_wire::session::Refusal;
use tokio_util::sync::CancellationToken;

use super::acks::Responder;
use super::answers::AnswerQueue;
use super::connection::{ClientConnection, Transport};
use super::extensions::families::GatheredCalls;
use super::login::{Login, LoginEnded, LoginState};
use super::tunnels::ClientTunnels;
use crate::operations::client::Client;
use crate::operations::publish;
use crate::operations::quotas::TenantUse;
use crate::operations::submit::Router;

/// The state of one authenticated stream.
pub(crate) struct StreamState {
    pub(crate) connection: Arc<ClientConnection>,
    pub(crate) client: Arc<Client>,
    pub(crate) login: Arc<Login>,
    /// The login's change counter (`serial`) at the last check.
    seen: u64,
    over: Option<LoginEnded>,
    /// Whether a request was refused because the login has ended.
    refused: bool,
    pub(crate) peer: Peer,
    pub(crate) answers: Arc<AnswerQueue>,
    /// The shard count and routing that the client uses to map keys to shards.
    pub(super) width: Option<PublishWidth>,
    /// Cancelled when the stream ends, which stops its waiting fetches.
    pub(crate) gone: CancellationToken,
    /// Calls that were read and are not submitted yet.
    pub(crate) calls: GatheredCalls,
    /// Publishes that were read and are not submitted yet.
    pub(super) publishes: publish::GatheredPublishes<Responder>,
}

impl Drop for StreamState {
    fn drop(&mut self) {
        self.gone.cancel();
        self.client.polls.end();
    }
}

impl StreamState {
    pub(crate) fn new(
        connection: &Arc<ClientConnection>,
        login: Arc<Login>,
        used: Arc<TenantUse>,
        peer: Peer,
    ) -> Self {
        if !peer.extensions.is_empty() {
            connection.has_extensions.store(true, Ordering::Release);
        }
        let tunnels = Box::new(ClientTunnels::new(&connection.service.dialer, Some(&login)));
        let router = Router::new(tunnels, matches!(connection.transport, Transport::Tunnel));
        Self {
            connection: Arc::clone(connection),
            client: Client::new(
                &connection.shared,
                login.holder().principal,
                used,
                router,
                Arc::clone(&connection.transactions),
            ),
            login,
            // Forces a check of the login before the first frame is handled.
            seen: u64::MAX,
            over: None,
            refused: false,
            answers: AnswerQueue::new(&peer),
            peer,
            width: None,
            gone: CancellationToken::new(),
            calls: GatheredCalls::default(),
            publishes: publish::GatheredPublishes::new(),
        }
    }

    /// Reloads the login. If it has ended, returns the reason.
    pub(crate) fn check_login(&mut self) -> Option<LoginEnded> {
        self.seen = self.login.serial();
        match self.login.now() {
            LoginState::For(principal) if Arc::ptr_eq(&principal, &self.client.principal) => {}
            LoginState::For(principal) => self.client = self.client.renewed(principal),
            LoginState::Ended(over) => self.over = Some(over),
        }
        if let Some(over @ LoginEnded::Revoked(_)) = self.over {
            self.client.router.revoke(over.failure());
        }
        self.over
    }

    pub(crate) fn seen(&self) -> u64 {
        self.seen
    }

    pub(super) fn is_logged_in(&self) -> bool {
        self.over.is_none()
    }

    /// Returns the error for a new request if the login has ended, and notes that a request was refused.
    pub(crate) fn refusal(&mut self) -> Option<Failure> {
        let over = self.over?;
        self.refused = true;
        Some(over.failure())
    }

    pub(crate) fn has_refused(&self) -> bool {
        self.refused
    }

    pub(crate) fn send_refusal(&self, refusal: Refusal) {
        let Some(answer) = refusal.answer else { return };
        if refusal.publish {
            self.answers.reserve().fill(answer);
        } else {
            self.answers.push(answer);
        }
    }
}
