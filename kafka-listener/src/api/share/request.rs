//! Decodes ShareFetch and ShareAcknowledge by hand, because the library lacks their newest versions.

use std::collections::BTreeMap;

use bytes::Bytes;
use felix_client::raw::Text;

use super::super::{Call, utf8};
use crate::topics::TopicId;
use crate::wire::api::Api;
use crate::wire::read::{Malformed, Reader};

/// The session epoch of the request that opens a session.
pub(super) const OPEN: i32 = 0;
/// The session epoch of the request that closes a session.
pub(super) const CLOSE: i32 = -1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Partition {
    pub(super) topic: TopicId,
    pub(super) index: i32,
}

/// Acknowledges an inclusive range of offsets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Acknowledgement {
    pub(super) first: i64,
    pub(super) last: i64,
    /// One type for all the offsets, or one for each.
    pub(super) types: Bytes,
}

/// The limits of a fetch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Limits {
    pub(super) wait_ms: u32,
    pub(super) bytes: u32,
    pub(super) records: u32,
}

/// A ShareFetch or ShareAcknowledge request.
#[derive(Debug, Default)]
pub(super) struct Request {
    pub(super) group: Text,
    pub(super) member: Text,
    pub(super) epoch: i32,
    /// `None` for ShareAcknowledge.
    pub(super) limits: Option<Limits>,
    /// Whether the request may renew locks. It then fetches nothing.
    pub(super) renews: bool,
    /// The partitions, with their acknowledgements. A fetch also adds them to its session.
    pub(super) partitions: BTreeMap<Partition, Vec<Acknowledgement>>,
    /// The partitions to remove from the session.
    pub(super) forgotten: Vec<Partition>,
}

impl Request {
    pub(super) fn read(call: Call) -> Result<Self, Malformed> {
        let is_fetch = call.head.api == Api::ShareFetch;
        let reader = &mut Reader::new(call.body);
        let mut name = || {
            Ok(Text::from(utf8(
                &reader.nullable_text(true)?.unwrap_or_default(),
            )))
        };
        let mut request = Self {
            group: name()?,
            member: name()?,
            epoch: reader.i32()?,
            limits: is_fetch.then(|| limits(reader)).transpose()?,
            ..Self::default()
        };
        if call.head.version >= 2 {
            if is_fetch {
                // Skip the acquire mode. Both modes allow a response with no more records than were asked for.
                reader.i8()?;
            }
            request.renews = reader.i8()? != 0;
        }
        for _ in 0..reader.count(true, 18)? {
            let topic = reader.uuid()?;
            for _ in 0..reader.count(true, 6)? {
                let index = reader.i32()?;
                let list = request
                    .partitions
                    .entry(Partition { topic, index })
                    .or_default();
                for _ in 0..reader.count(true, 18)? {
                    list.push(Acknowledgement {
                        first: reader.i64()?,
                        last: reader.i64()?,
                        types: reader.nullable_blob(true)?.ok_or(Malformed::Null)?,
                    });
                    reader.skip_tags(true)?;
                }
                reader.skip_tags(true)?;
            }
            reader.skip_tags(true)?;
        }
        if is_fetch {
            request.forgotten = forgotten(reader)?;
        }
        reader.skip_tags(true)?;
        Ok(request)
    }
}

fn limits(reader: &mut Reader) -> Result<Limits, Malformed> {
    let mut number = || Ok(u32::try_from(reader.i32()?).unwrap_or(0));
    let wait_ms = number()?;
    let _min_bytes = number()?;
    let bytes = number()?;
    let records = number()?;
    let _batch_size = number()?;
    Ok(Limits {
        wait_ms,
        bytes,
        records,
    })
}

fn forgotten(reader: &mut Reader) -> Result<Vec<Partition>, Malformed> {
    let mut forgotten = Vec::new();
    for _ in 0..reader.count(true, 18)? {
        let topic = reader.uuid()?;
        for _ in 0..reader.count(true, 4)? {
            let index = reader.i32()?;
            forgotten.push(Partition { topic, index });
        }
        reader.skip_tags(true)?;
    }
    Ok(forgotten)
}
