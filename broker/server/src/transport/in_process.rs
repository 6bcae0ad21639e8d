//! Serves clients in the same process, with the same token checks and no network.

use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;

use felix_wire::error::Failure;
use felix_wire::extension::requests::Call;
use felix_wire::extension::{Extension, Extensions};
use felix_wire::flags::Flags;
use felix_wire::negotiate::{Features, Offer};
use tokio::sync::{mpsc, oneshot};

use crate::limits::CALLS_UNANSWERED_MAX;
use crate::operations::caller::Caller as _;
use crate::protocol::authenticate;
use crate::protocol::connection::{ClientConnection, Transport};
use crate::protocol::dispatch::submit_calls;
use crate::protocol::extensions::calls::{Outcome, StreamCaller};
use crate::protocol::extensions::families::Family;
use crate::protocol::login::LoginEnded;
use crate::protocol::service::Service;
use crate::protocol::stream::StreamState;

/// A call and the channel for its answer. If the sender is dropped, the outcome is unknown.
pub type InProcessCall = (Call, oneshot::Sender<Outcome>);

type Opening<'a> =
    Pin<Box<dyn Future<Output = Result<mpsc::Sender<InProcessCall>, Failure>> + Send + 'a>>;

/// The most calls that are submitted between two checks of the login.
const CALLS_PER_TURN: usize = 64;

/// Lets code in the broker's process make calls. A token authorises them, as it does for remote clients.
#[derive(Clone, Debug)]
pub struct InProcess {
    service: Arc<Service>,
}

impl InProcess {
    pub(crate) fn new(service: Arc<Service>) -> Self {
        Self { service }
    }

    /// Authenticates the token and opens a channel for calls. Calls run in the order they are sent, but may be answered
    /// in any order. The channel closes when the token is revoked.
    ///
    /// # Errors
    /// Fails if the token is refused, with the same errors as a network stream.
    pub async fn open(
        &self,
        tenant: &str,
        token: &str,
    ) -> Result<mpsc::Sender<InProcessCall>, Failure> {
        self.open_boxed(tenant, token).await
    }

    /// The future is boxed so that it is compiled once, here, and not in every crate that awaits it.
    #[inline(never)]
    fn open_boxed<'a>(&'a self, tenant: &'a str, token: &'a str) -> Opening<'a> {
        Box::pin(async move {
            let remote = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
            let connection = ClientConnection::new(
                0,
                remote,
                Transport::InProcess,
                None,
                Arc::clone(&self.service),
            );
            let offer = offer();
            let (login, used) =
                authenticate::authenticate(&connection, &offer.auth(tenant, token)).await?;
            let peer = connection.service.grant(&offer).peer;
            let state = StreamState::new(&connection, login, used, peer);
            let (sender, calls) = mpsc::channel(CALLS_UNANSWERED_MAX);
            tokio::spawn(run(state, calls));
            Ok(sender)
        })
    }
}

fn offer() -> Offer {
    let extensions = [Extension::Requests, Extension::Raw, Extension::Incarnations];
    Offer {
        flags: Some(Flags::ALL),
        features: Features::ALL,
        reads_second_word: true,
        extensions: Extensions::from_iter(extensions),
    }
}

async fn run(mut state: StreamState, mut calls: mpsc::Receiver<InProcessCall>) {
    let login = Arc::clone(&state.login);
    let login_changed = login.changed();
    tokio::pin!(login_changed);
    let mut received = Vec::with_capacity(CALLS_PER_TURN);
    loop {
        if login.serial() != state.seen() {
            login_changed.set(login.changed());
            if let Some(over @ LoginEnded::Revoked(_)) = state.check_login() {
                // Pending calls fail with this error when they are dropped.
                state.answers.ends_with(over.failure());
                return;
            }
        }
        let full = state.answers.is_full();
        tokio::select! {
            biased;
            () = &mut login_changed => {}
            () = state.answers.ready(), if full => {}
            count = calls.recv_many(&mut received, CALLS_PER_TURN), if !full => {
                if count == 0 {
                    return;
                }
            }
        }
        if received.is_empty() {
            continue;
        }
        let gathered = state.gather(received.drain(..));
        Box::pin(submit_calls(&state, gathered)).await;
    }
}

impl StreamState {
    /// Groups the calls for submission, or fails them if the login has ended.
    fn gather(&mut self, received: impl Iterator<Item = InProcessCall>) -> Vec<Family> {
        for (call, answer) in received {
            let caller = StreamCaller::in_process(&self.answers, answer);
            match self.refusal() {
                Some(failure) => caller.fail(failure),
                None => self.calls.push(call, caller),
            }
        }
        self.calls.take()
    }
}
