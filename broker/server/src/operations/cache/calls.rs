//! Turns the calls on one key into the engine's operations, and its answers into their replies.

use felix_engine::cache::{CacheAnswer, CacheOp, Condition, DeleteReply, LiveEntry};
use felix_model::Offset;
use felix_wire::extension::requests::{
    self as wire, Asks, CacheDelete, CacheDeleted, CacheGet, CacheGot, CachePut, CacheStored,
    CallKind, CounterAdd, CounterDelete, CounterGet, CounterValue, Entry, Fields, Reply,
};
use felix_wire::extension::{ExtensionFrame, Refused};
use felix_wire::publish::Names;

use super::mismatched_answer;
use super::series::numbered;

/// A call on one key or counter.
pub(crate) trait KeyCall: Asks + Fields + Clone {
    fn into_op(self) -> CacheOp;
}

impl KeyCall for CacheGet {
    fn into_op(self) -> CacheOp {
        let key = self.key.into();
        CacheOp::Get { key }
    }
}

impl KeyCall for CachePut {
    fn into_op(self) -> CacheOp {
        CacheOp::Put {
            numbered: numbered(self.number.as_ref(), self.follows.as_ref()),
            key: self.key.into(),
            value: self.value,
            ttl_ms: self.ttl_ms,
            condition: self.condition.map(|condition| match condition {
                wire::Condition::Absent => Condition::Absent,
                wire::Condition::Version(version) => Condition::Version(Offset(version)),
            }),
        }
    }
}

impl KeyCall for CacheDelete {
    fn into_op(self) -> CacheOp {
        CacheOp::Delete {
            numbered: numbered(self.number.as_ref(), self.follows.as_ref()),
            key: self.key.into(),
            version: self.version.map(Offset),
            tell: match self.want_value {
                true => DeleteReply::Removed,
                false => DeleteReply::Done,
            },
        }
    }
}

impl KeyCall for CounterAdd {
    fn into_op(self) -> CacheOp {
        CacheOp::Add {
            numbered: numbered(self.number.as_ref(), self.follows.as_ref()),
            key: self.key.into(),
            delta: self.delta,
            id: self.once,
            ttl_ms: self.ttl_ms,
        }
    }
}

impl KeyCall for CounterGet {
    fn into_op(self) -> CacheOp {
        let key = self.key.into();
        CacheOp::Sum { key }
    }
}

impl KeyCall for CounterDelete {
    fn into_op(self) -> CacheOp {
        CacheOp::DeleteCounter {
            numbered: numbered(self.number.as_ref(), self.follows.as_ref()),
            key: self.key.into(),
        }
    }
}

/// Decodes the fields of a frame that begins with the given names. `None` if they are malformed.
type Decode = fn(&ExtensionFrame, &Names) -> Option<CacheOp>;

/// The decoder for a kind of frame, if that is a call on one key.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "other calls do not form runs"
)]
pub(crate) fn decode(kind: u16) -> Option<Decode> {
    fn op<A: KeyCall>(frame: &ExtensionFrame, names: &Names) -> Option<CacheOp> {
        frame.fields(names).ok().map(A::into_op)
    }
    Some(match CallKind::from_number(kind)? {
        CallKind::CacheGet => op::<CacheGet>,
        CallKind::CachePut => op::<CachePut>,
        CallKind::CacheDelete => op::<CacheDelete>,
        CallKind::CounterAdd => op::<CounterAdd>,
        CallKind::CounterGet => op::<CounterGet>,
        CallKind::CounterDelete => op::<CounterDelete>,
        _ => return None,
    })
}

/// The reply to the call from which `op` was made.
#[inline(always)]
pub(crate) fn reply(op: &CacheOp, answer: CacheAnswer) -> Result<Reply, Refused> {
    Ok(match (op, answer) {
        (CacheOp::Get { .. }, CacheAnswer::Value(found)) => {
            let entry = found.map(entry);
            Reply::CacheGet(CacheGot { entry })
        }
        (CacheOp::Put { .. }, CacheAnswer::Put { version }) => {
            let version = version.0;
            Reply::CachePut(CacheStored { version })
        }
        (CacheOp::Delete { .. }, CacheAnswer::Deleted(removed)) => {
            let removed = removed.map(entry);
            Reply::CacheDelete(CacheDeleted { removed })
        }
        (
            CacheOp::Put { key, .. } | CacheOp::Delete { key, .. },
            CacheAnswer::Unmet { current },
        ) => {
            let key = String::from_utf8_lossy(key);
            return Err(Refused::version_mismatch(&key, current.map(|it| it.0)));
        }
        (
            _,
            CacheAnswer::Sum {
                sum,
                repeated,
                expires_in_ms,
            },
        ) => {
            let value = CounterValue {
                value: sum,
                repeated,
                expires_in_ms,
            };
            if matches!(op, CacheOp::Add { .. }) {
                Reply::CounterAdd(value)
            } else if matches!(op, CacheOp::DeleteCounter { .. }) {
                Reply::CounterDelete(value)
            } else {
                Reply::CounterGet(value)
            }
        }
        _ => return Err(mismatched_answer().into()),
    })
}

pub(super) fn entry(found: LiveEntry) -> Entry {
    Entry {
        version: found.version.0,
        expires_at_ms: found.expires.map_or(0, |at| at.0),
        value: found.value.unwrap_or_default(),
    }
}
