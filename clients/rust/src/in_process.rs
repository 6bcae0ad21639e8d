//! Passes calls to a broker in the same process, without a connection or encoding.

use std::fmt;
use std::pin::Pin;

use felix_wire::Failure;
use felix_wire::extension::Refused;
use felix_wire::extension::requests::{Call, Reply};
use tokio::sync::{mpsc, oneshot};

/// A call, and the channel for its answer. Dropping the sender means that the outcome is unknown.
pub type NearCall = (Call, oneshot::Sender<Result<Reply, Refused>>);

/// A broker in this process. It checks tokens just as it does for remote clients.
pub trait Near: fmt::Debug + Send + Sync {
    /// Opens a channel for calls, authenticated by `token`. The broker carries the calls out in the order in which they
    /// are sent.
    ///
    /// # Errors
    /// When the broker refuses the token.
    fn open<'a>(&'a self, tenant: &'a str, token: &'a str) -> Opening<'a>;
}

/// The future that [`Near::open`] returns.
pub type Opening<'a> =
    Pin<Box<dyn Future<Output = Result<mpsc::Sender<NearCall>, Failure>> + Send + 'a>>;
