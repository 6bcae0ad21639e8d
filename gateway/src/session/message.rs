//! Parses browsers' messages. Names are resolved against the scope later, in `state.rs`.

mod join;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf as _, Bytes};
pub(crate) use felix_meta::http::Hidden;
use serde::Deserialize;
use serde_json::Value;

pub(crate) use self::join::Join;
use super::fault::{Code, Fault, quoted};
use super::fields::{
    CacheDeleteIfText, CacheDeleteText, CacheGetText, CachePutIfText, CachePutText, CacheWatchText,
    CounterAddText, CounterDeleteText, CounterListText, OffsetForTimeText, PublishText, ReadText,
    RefreshText, StateGetText, ThrottleText,
};

/// Any message that a browser sends after `join`.
#[derive(Debug, PartialEq)]
pub(crate) enum Message {
    Subscribe {
        wanted: SubscribeRequest,
    },
    /// Starts several subscriptions. Needs the `resume` feature.
    SubscribeMany {
        wanted: Vec<SubscribeRequest>,
    },
    Publish(Publish),
    CounterAdd {
        counter: String,
        key: String,
        delta: i64,
        /// Needs the `counters` feature, as the next two messages do.
        ttl_ms: Option<u64>,
        id: u64,
    },
    CounterDelete {
        counter: String,
        key: String,
        id: u64,
    },
    CounterList {
        counter: String,
        prefix: String,
        after: Option<String>,
        limit: u32,
        id: u64,
    },
    CacheGet {
        cache: String,
        key: String,
        id: u64,
    },
    CachePut {
        cache: String,
        key: String,
        payload: Bytes,
        /// Ignored without the `cache_acks` feature, as is the id of a delete.
        id: Option<u64>,
    },
    CacheDelete {
        cache: String,
        key: String,
        id: Option<u64>,
    },
    CachePutIf {
        cache: String,
        key: String,
        payload: Bytes,
        condition: Condition,
        id: u64,
    },
    CacheDeleteIf {
        cache: String,
        key: String,
        version: u64,
        id: u64,
    },
    CacheWatch {
        cache: String,
    },
    StateGet {
        stream: String,
        key: String,
        entity: String,
        shard: Option<u32>,
        id: u64,
    },
    Read {
        stream: String,
        from: u64,
        end: Option<u64>,
        most: u32,
        shard: Option<u32>,
        id: u64,
    },
    OffsetForTime {
        stream: String,
        at_us: u64,
        shard: Option<u32>,
        id: u64,
    },
    Throttle {
        bits_per_second: Option<f64>,
    },
    /// Gives the session a newer token. Needs the `refresh` feature.
    Refresh {
        token: Hidden,
    },
    /// Signs the user out. Needs the `refresh` feature.
    SignOut,
}

/// A requested subscription.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct SubscribeRequest {
    pub(crate) stream: String,
    pub(crate) from: Begin,
    /// The log that the offset in `from` belongs to, for the `positions` feature.
    #[serde(default)]
    pub(crate) log: Option<String>,
    #[serde(default)]
    pub(crate) slot: Option<String>,
    #[serde(default)]
    pub(crate) shard: Option<u32>,
}

/// The position at which a subscription starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(untagged)]
pub(crate) enum Begin {
    /// Starts at this offset.
    Offset(u64),
    Word(Live),
}

/// Starts with the next record that is published.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Live {
    Live,
}

/// A publish, from a text or a binary message.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Publish {
    pub(crate) stream: Named,
    pub(crate) payload: Bytes,
    pub(crate) ack: bool,
    pub(crate) id: u64,
    /// The page's sequence number for this publish, if it may be retried.
    pub(crate) seq: Option<u64>,
}

/// How a publish names its stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Named {
    Alias(String),
    /// By its index in the `streams` list of the `hello` message.
    Number(u32),
}

/// The condition of a conditional put.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Condition {
    Absent,
    Version(u64),
}

/// The most subscriptions in one message.
pub(crate) const RESUMED_MAX: usize = 64;

/// Bytes of the header of a binary publish.
const BINARY_HEAD: usize = 32;

/// Kind byte of a binary publish.
const BINARY_PUBLISH: u8 = 2;

/// The flag of a binary publish that requests an acknowledgement.
const WANTS_ACK: u16 = 1;

/// The flag of a binary publish that marks its sequence number as set.
const HAS_SEQ: u16 = 2;

/// The fields that all messages share. They are parsed first, so that the error for an invalid message can carry
/// its id.
#[derive(Deserialize)]
struct Head<'a> {
    #[serde(rename = "type", borrow)]
    kind: std::borrow::Cow<'a, str>,
    #[serde(default)]
    id: Option<Value>,
}

impl Message {
    /// Reads a text message.
    ///
    /// # Errors
    /// `bad_request` for an invalid message, and `unsupported` for an unknown type. The fault has the
    /// message's id, if any.
    pub(crate) fn read(text: &str) -> Result<Self, Fault> {
        let head: Head<'_> = serde_json::from_str(text)
            .map_err(|error| Fault::bad_request(format!("invalid message: {error}")))?;
        let id = head.id.as_ref().and_then(Value::as_u64);
        Self::of_kind(&head.kind, text).map_err(|fault| fault.id(id))
    }

    fn of_kind(kind: &str, text: &str) -> Result<Self, Fault> {
        match kind {
            "subscribe" => subscribe(text),
            "publish" => {
                let written: PublishText = fields(kind, text)?;
                Ok(Self::Publish(Publish {
                    stream: Named::Alias(written.stream),
                    payload: payload(&written.payload)?,
                    ack: written.ack,
                    id: written.id,
                    seq: written.seq,
                }))
            }
            "counter_add" => {
                let CounterAddText {
                    counter,
                    key,
                    delta,
                    ttl_ms,
                    id,
                } = fields(kind, text)?;
                Ok(Self::CounterAdd {
                    counter,
                    key,
                    delta,
                    ttl_ms,
                    id,
                })
            }
            "counter_delete" => {
                let CounterDeleteText { counter, key, id } = fields(kind, text)?;
                Ok(Self::CounterDelete { counter, key, id })
            }
            "counter_list" => {
                let CounterListText {
                    counter,
                    prefix,
                    after,
                    limit,
                    id,
                } = fields(kind, text)?;
                Ok(Self::CounterList {
                    counter,
                    prefix,
                    after,
                    limit,
                    id,
                })
            }
            "cache_get" => {
                let CacheGetText { cache, key, id } = fields(kind, text)?;
                Ok(Self::CacheGet { cache, key, id })
            }
            "cache_put" => {
                let CachePutText {
                    cache,
                    key,
                    payload: text,
                    id,
                } = fields(kind, text)?;
                let payload = payload(&text).map_err(|fault| fault.cache(&cache))?;
                Ok(Self::CachePut {
                    cache,
                    key,
                    payload,
                    id,
                })
            }
            "cache_delete" => {
                let CacheDeleteText { cache, key, id } = fields(kind, text)?;
                Ok(Self::CacheDelete { cache, key, id })
            }
            "cache_put_if" => {
                let CachePutIfText {
                    cache,
                    key,
                    payload: text,
                    condition,
                    id,
                } = fields(kind, text)?;
                let payload = payload(&text).map_err(|fault| fault.cache(&cache))?;
                Ok(Self::CachePutIf {
                    cache,
                    key,
                    payload,
                    condition,
                    id,
                })
            }
            "cache_delete_if" => {
                let CacheDeleteIfText {
                    cache,
                    key,
                    version,
                    id,
                } = fields(kind, text)?;
                Ok(Self::CacheDeleteIf {
                    cache,
                    key,
                    version,
                    id,
                })
            }
            "cache_watch" => {
                let CacheWatchText { cache } = fields(kind, text)?;
                Ok(Self::CacheWatch { cache })
            }
            "state_get" => {
                let StateGetText {
                    stream,
                    key,
                    entity,
                    shard,
                    id,
                } = fields(kind, text)?;
                let entity = entity.unwrap_or_default();
                Ok(Self::StateGet {
                    stream,
                    key,
                    entity,
                    shard,
                    id,
                })
            }
            "read" => {
                let ReadText {
                    stream,
                    from,
                    end,
                    max,
                    shard,
                    id,
                } = fields(kind, text)?;
                let most = max.unwrap_or(0);
                Ok(Self::Read {
                    stream,
                    from,
                    end,
                    most,
                    shard,
                    id,
                })
            }
            "offset_for_time" => {
                let OffsetForTimeText {
                    stream,
                    at_us,
                    shard,
                    id,
                } = fields(kind, text)?;
                Ok(Self::OffsetForTime {
                    stream,
                    at_us,
                    shard,
                    id,
                })
            }
            "throttle" => {
                let ThrottleText { bits_per_second } = fields(kind, text)?;
                Ok(Self::Throttle { bits_per_second })
            }
            "refresh" => {
                let RefreshText { token } = fields(kind, text)?;
                Ok(Self::Refresh { token })
            }
            "sign_out" => Ok(Self::SignOut),
            "join" => Err(Fault::bad_request("this session has already joined")),
            other => Err(Fault::new(
                Code::Unsupported,
                format!("unknown message type {:?}", quoted(other)),
            )),
        }
    }

    /// Reads a binary message, which is a publish.
    ///
    /// # Errors
    /// `bad_request`, with the id if the frame has one.
    pub(crate) fn read_binary(mut frame: Bytes) -> Result<Self, Fault> {
        let length = frame.get(1).copied().map_or(0, usize::from);
        if frame.first() != Some(&BINARY_PUBLISH) || length < BINARY_HEAD || frame.len() < length {
            let message = "a binary frame must be a publish with a header of 32 bytes";
            return Err(Fault::bad_request(message));
        }
        let mut head = frame.split_to(length);
        head.advance(2);
        let flags = head.get_u16_le();
        let stream = head.get_u32_le();
        let id = head.get_u64_le();
        let seq = head.get_u64_le();
        if flags & !(WANTS_ACK | HAS_SEQ) != 0 {
            let message = format!("a binary publish has unknown flags: {flags:#06x}");
            return Err(Fault::bad_request(message).id(Some(id)));
        }
        Ok(Self::Publish(Publish {
            stream: Named::Number(stream),
            payload: frame,
            ack: flags & WANTS_ACK != 0,
            id,
            seq: (flags & HAS_SEQ != 0).then_some(seq),
        }))
    }
}

fn subscribe(text: &str) -> Result<Message, Fault> {
    #[derive(Deserialize)]
    struct Many {
        #[serde(default)]
        streams: Option<Vec<SubscribeRequest>>,
    }
    let Many { streams } = fields("subscribe", text)?;
    match streams {
        Some(wanted) if wanted.is_empty() || wanted.len() > RESUMED_MAX => Err(Fault::bad_request(
            format!("`streams` must hold 1 to {RESUMED_MAX} subscriptions"),
        )),
        Some(wanted) => Ok(Message::SubscribeMany { wanted }),
        None => Ok(Message::Subscribe {
            wanted: fields("subscribe", text)?,
        }),
    }
}

fn fields<'a, T: Deserialize<'a>>(kind: &str, text: &'a str) -> Result<T, Fault> {
    serde_json::from_str(text).map_err(|error| Fault::bad_request(format!("`{kind}`: {error}")))
}

fn payload(text: &str) -> Result<Bytes, Fault> {
    let decoded = STANDARD.decode(text);
    let decoded = decoded
        .map_err(|error| Fault::bad_request(format!("`payload` is not valid base64: {error}")))?;
    Ok(decoded.into())
}

#[cfg(test)]
#[path = "message_tests.rs"]
mod tests;
