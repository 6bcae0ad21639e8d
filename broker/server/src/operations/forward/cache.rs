//! Translates cache operations into calls to another broker, and its replies back.

use bytes::Bytes;
use felix_engine::cache::{CacheAnswer, CacheOp, Condition, Found, Tell};
use felix_engine::keyed::Key;
use felix_model::{Offset, ShardIndex, TimeMs};
use felix_wire::extension::requests::{
    Ask, CacheDelete, CacheGet, CacheList, CachePut, Condition as WireCondition, CounterAdd,
    CounterDelete, CounterGet, CounterList, Entry, Reply, Text,
};
use felix_wire::extension::{Refused, VERSION_MISMATCH};

use super::unreadable;
use crate::logs::cache::values::Outcome;

pub(crate) fn encode(op: CacheOp, shard: ShardIndex) -> Ask {
    // Every protocol delivers keys as text.
    let text = |key: Bytes| Text::from(String::from_utf8_lossy(&key).as_ref());
    match op {
        CacheOp::Get { key } => CacheGet { key: text(key) }.into(),
        CacheOp::Put {
            key,
            value,
            ttl_ms,
            condition,
        } => CachePut {
            key: text(key),
            value,
            ttl_ms,
            condition: condition.map(|condition| match condition {
                Condition::Absent => WireCondition::Absent,
                Condition::Version(version) => WireCondition::Version(version.0),
            }),
        }
        .into(),
        CacheOp::Delete { key, version, tell } => CacheDelete {
            key: text(key),
            version: version.map(|version| version.0),
            want_value: matches!(tell, Tell::Removed),
        }
        .into(),
        CacheOp::List {
            prefix,
            after,
            limit,
            value_bytes,
        } => CacheList {
            prefix: text(prefix),
            limit,
            after: after.map(text),
            want_values: value_bytes > 0,
            shard: Some(shard.0),
        }
        .into(),
        CacheOp::Add {
            key,
            delta,
            id,
            ttl_ms,
        } => CounterAdd {
            key: text(key),
            delta,
            once: id,
            ttl_ms,
        }
        .into(),
        CacheOp::Sum { key } => CounterGet { key: text(key) }.into(),
        CacheOp::DeleteCounter { key } => CounterDelete { key: text(key) }.into(),
        CacheOp::ListCounters {
            prefix,
            after,
            limit,
        } => CounterList {
            prefix: text(prefix),
            limit,
            after: after.map(text),
            shard: Some(shard.0),
        }
        .into(),
    }
}

pub(crate) fn decode(reply: Result<Reply, Refused>) -> Outcome {
    Ok(match reply {
        Ok(Reply::CacheGet(got)) => CacheAnswer::Value(got.entry.map(found)),
        Ok(Reply::CachePut(stored)) => CacheAnswer::Put {
            version: Offset(stored.version),
        },
        Ok(Reply::CacheDelete(deleted)) => CacheAnswer::Deleted(deleted.removed.map(found)),
        Ok(
            Reply::CounterAdd(counter) | Reply::CounterGet(counter) | Reply::CounterDelete(counter),
        ) => CacheAnswer::Sum {
            sum: counter.value,
            repeated: counter.repeated,
            expires_in_ms: counter.expires_in_ms,
        },
        Ok(Reply::CounterList(page)) => {
            let rows = page
                .counters
                .iter()
                .map(|row| (Key::from(row.key.as_str().as_bytes()), row.value));
            CacheAnswer::Counters {
                rows: rows.collect(),
                more: page.more,
            }
        }
        Ok(Reply::CacheList(page)) => {
            let rows = page
                .entries
                .iter()
                .map(|row| (Key::from(row.key.as_str().as_bytes()), found(row.entry)));
            let rows: Vec<_> = rows.collect();
            let upto = rows
                .last()
                .filter(|_| page.more)
                .map(|(key, _)| Key::clone(key));
            CacheAnswer::Page {
                rows,
                more: page.more,
                upto,
                with_values: true,
            }
        }
        Ok(_) => return Err(unreadable()),
        Err(refused) if refused.failure.reason() == Some(VERSION_MISMATCH) => CacheAnswer::Unmet {
            current: refused.number.map(Offset),
        },
        Err(refused) => return Err(refused.failure),
    })
}

fn found(entry: Entry) -> Found {
    Found {
        version: Offset(entry.version),
        expires: (entry.expires_at_ms != 0).then_some(TimeMs(entry.expires_at_ms)),
        length: u32::try_from(entry.value.len()).unwrap_or(u32::MAX),
        value: Some(entry.value),
    }
}
