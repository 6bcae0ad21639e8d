//! Begins the requests of one client in the order of the calls.

use std::pin::Pin;

use futures_util::FutureExt as _;
use tokio::sync::mpsc;
use tokio::task::unconstrained;

pub(crate) type Request = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Polls each request once, and then leaves it to a task of its own. The client orders the calls on a key by their first
/// poll, and tokio does not start tasks in the order in which they were spawned.
#[derive(Clone, Debug)]
pub(crate) struct Starter(mpsc::UnboundedSender<Request>);

impl Starter {
    pub(crate) fn new() -> Self {
        let (sender, mut queue) = mpsc::unbounded_channel::<Request>();
        tokio::spawn(async move {
            while let Some(request) = queue.recv().await {
                begin(request);
            }
        });
        Self(sender)
    }

    pub(crate) fn start(&self, request: impl Future<Output = ()> + Send + 'static) {
        let _ = self.0.send(Box::pin(request));
    }
}

pub(crate) fn begin(mut request: Request) {
    if unconstrained(&mut request).now_or_never().is_none() {
        tokio::spawn(request);
    }
}
