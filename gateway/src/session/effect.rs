//! Defines the effects of a browser's message: work to do, or a refusal.

use felix_client::LogId;

use super::fault::{Code, Fault, quoted};
use super::message::{Begin, Hidden};
use crate::metrics::Limited;
use crate::scope::is_plain;

/// Work for the socket's task.
#[derive(Debug, PartialEq)]
pub(crate) enum Effect {
    /// Send this error.
    Tell(Fault),
    /// Send this error, and count it in the metrics of the limit that caused it.
    Limited(Limited, Fault),
    Subscribe(Subscribe),
    Ask(ReadRequest),
    /// Watch this cache, replacing any earlier watch of it.
    Watch(usize),
    /// Limit events to this many bits per second. `None` removes the limit.
    Throttle(Option<f64>),
    Refresh(Hidden),
    SignOut,
}

/// A subscription to start. It replaces an earlier one with the same subscription number (`sub`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Subscribe {
    pub(crate) stream: usize,
    pub(crate) slot: Option<String>,
    /// The shard that the browser named. `None` means shard 0.
    pub(crate) shard: Option<u32>,
    pub(crate) from: Begin,
    /// The log (incarnation and generation) that the offset in `from` belongs to.
    pub(crate) log: Option<LogId>,
    /// The number that identifies this subscription in binary events. If the browser did not name the subscription,
    /// the number is the stream's index. That index is the same for all browsers, so they can share one encoded
    /// event.
    pub(crate) sub: u32,
}

/// A read-only request. Answers may arrive in any order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReadRequest {
    CounterList {
        counter: usize,
        prefix: String,
        after: Option<String>,
        limit: u32,
        id: u64,
    },
    CacheGet {
        cache: usize,
        key: String,
        id: u64,
    },
    StateGet {
        stream: usize,
        key: String,
        entity: String,
        shard: Option<u32>,
        id: u64,
    },
    Read {
        stream: usize,
        from: u64,
        end: Option<u64>,
        most: u32,
        /// `None` requires a stream of one shard.
        shard: Option<u32>,
        id: u64,
    },
    OffsetForTime {
        stream: usize,
        at_us: u64,
        /// `None` requires a stream of one shard.
        shard: Option<u32>,
        id: u64,
    },
}

/// The encoding of this browser's events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    Text,
    Binary,
    BinaryEvents,
}

/// A user's permissions, indexed by each resource's position in the scope file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rights {
    pub(crate) publish: Vec<bool>,
    pub(crate) subscribe: Vec<bool>,
    pub(crate) read: Vec<bool>,
    pub(crate) write: Vec<bool>,
    pub(crate) watch: Vec<bool>,
    pub(crate) add: Vec<bool>,
    pub(crate) list: Vec<bool>,
    pub(crate) delete: Vec<bool>,
}

impl Effect {
    /// Applies `mark` to the fault, if this effect is a refusal.
    pub(super) fn with(self, mark: impl FnOnce(Fault) -> Fault) -> Self {
        match self {
            Self::Tell(fault) => Self::Tell(mark(fault)),
            Self::Limited(why, fault) => Self::Limited(why, mark(fault)),
            other @ (Self::Subscribe(_)
            | Self::Ask(_)
            | Self::Watch(_)
            | Self::Throttle(_)
            | Self::Refresh(_)
            | Self::SignOut) => other,
        }
    }
}

pub(super) fn tell(fault: Fault) -> Effect {
    Effect::Tell(fault)
}

pub(super) fn unsupported(what: &str) -> Fault {
    Fault::new(
        Code::Unsupported,
        format!("{what} needs a feature that was not negotiated in `join`"),
    )
}

pub(super) fn allowed(
    place: Option<usize>,
    rights: &[bool],
    kind: &str,
    alias: &str,
    action: &str,
) -> Result<usize, Fault> {
    let alias = quoted(alias);
    let Some(place) = place else {
        return Err(Fault::bad_request(format!(
            "this scope has no {kind} called {alias:?}"
        )));
    };
    if rights.get(place) != Some(&true) {
        return Err(Fault::bad_request(format!(
            "{action} is not allowed on {kind} {alias:?}"
        )));
    }
    Ok(place)
}

pub(super) fn plain_key(key: &str) -> Result<(), Fault> {
    if is_plain(key) {
        return Ok(());
    }
    Err(Fault::bad_request(
        "`key` must be 1 to 64 characters from A-Z a-z 0-9 _ -",
    ))
}

pub(super) fn fits(bytes: usize, most: usize) -> Result<(), Effect> {
    if bytes <= most {
        return Ok(());
    }
    let message = format!("the payload has {bytes} bytes; the limit is {most}");
    Err(Effect::Limited(
        Limited::MessageSize,
        Fault::bad_request(message),
    ))
}
