//! Encodes the records of the `_groups` log: one for each committed offset, each group, each member of a KIP-848 or
//! native group, and each share group.
//!
//! ```text
//! key:   tenant_len u16, tenant, group_len u16, group, then nothing for the group itself,
//!        or number u64, shard u32 for a position, or 12 bytes 0xff and the member's id for a member,
//!        or one byte 1 for a share group
//! value: group:    version u8 (1), kind u8 (0 classic, 1 consumer), generation u32, type_len u16, protocol type,
//!                  then nothing, or the members (see `classic_record.rs`)
//!        position: version u8 (1), offset u64, generation i64, committed_at_ms u64, metadata to the end
//!        member:   version u8 (1), then the fields in `member_record.rs`
//!        share:    version u8 (1), exists u8, settings u32 times: name, value, streams u32 times: number u64, shards u32
//! ```
//!
//! The newest record of a key wins. A record without a value deletes its key.

use bytes::{BufMut, Bytes, BytesMut};
use felix_model::codec::{self, Cursor, Field, Rest, Trailing, layout};

use super::assign::Partition;
use super::consumer::MemberRecord;
use super::group::{GroupId, Kind, Position};
use super::share::ShareRecord;
use crate::membership::{ClassicSnapshot, MemberId};

const VERSION: u8 = 1;

/// Precedes a member's id in a record key. These bytes name no real partition, so a member's key cannot clash with the
/// key of a committed offset.
const MEMBER: [u8; 12] = [0xff; 12];

/// Ends the key of a share group.
const SHARE: [u8; 1] = [1];

/// The stored state of a group, apart from its committed offsets (positions).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupRecord {
    /// Whether a member or the broker assigns partitions.
    pub kind: Kind,
    /// The highest generation or epoch that was given out.
    pub generation: u32,
    /// The protocol type of its members, such as `consumer`.
    pub protocol_type: String,
    /// The members of a classic group.
    pub classic: Option<ClassicSnapshot>,
}

/// One change to a group's stored state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Writes or deletes the group's own record. Its positions are deleted one by one.
    Group {
        group_id: GroupId,
        /// The new record, or `None` to delete it.
        kept: Option<GroupRecord>,
    },
    /// Writes or deletes a committed offset.
    Position {
        group_id: GroupId,
        partition: Partition,
        /// The new position, or `None` to delete it.
        position: Option<Position>,
    },
    /// Writes or deletes a member of a KIP-848 or native group.
    Member {
        group_id: GroupId,
        member: MemberId,
        /// The new record, or `None` if the member has left.
        kept: Option<MemberRecord>,
    },
    /// Writes or deletes a share group's record.
    Share {
        group_id: GroupId,
        /// The new record, or `None` to delete it.
        kept: Option<ShareRecord>,
    },
}

/// A record that cannot be decoded as a [`Change`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot decode {what} in a record of the groups' log")]
pub struct BadChange {
    /// The part that is malformed.
    pub what: &'static str,
}

layout! {
    GroupId { tenant, group }
    Partition { number, shard }
    GroupRecord { kind, generation, protocol_type, classic as Trailing }
    Position { offset, generation, committed_at, metadata as Rest }
}

layout! { enum Kind { 0 => Classic, 1 => Consumer } }

impl Change {
    /// The group that it changes.
    pub fn group_id(&self) -> &GroupId {
        match self {
            Self::Group { group_id, .. }
            | Self::Position { group_id, .. }
            | Self::Member { group_id, .. }
            | Self::Share { group_id, .. } => group_id,
        }
    }

    /// The record's key.
    pub fn key(&self) -> Bytes {
        let mut key = BytesMut::new();
        self.group_id().put(&mut key);
        match self {
            Self::Group { .. } => {}
            Self::Share { .. } => key.put_slice(&SHARE),
            Self::Position { partition, .. } => partition.put(&mut key),
            Self::Member { member, .. } => {
                key.put_slice(&MEMBER);
                key.put_slice(member.as_str().as_bytes());
            }
        }
        key.freeze()
    }

    /// The record's value; `None` for a deletion.
    pub fn value(&self) -> Option<Bytes> {
        let mut value = BytesMut::new();
        VERSION.put(&mut value);
        match self {
            Self::Group { kept, .. } => kept.as_ref()?.put(&mut value),
            Self::Position { position, .. } => position.as_ref()?.put(&mut value),
            Self::Member { kept, .. } => kept.as_ref()?.put(&mut value),
            Self::Share { kept, .. } => kept.as_ref()?.put(&mut value),
        }
        Some(value.freeze())
    }

    /// Reads a record.
    ///
    /// # Errors
    /// The record is malformed or has a newer version than this build knows.
    pub fn read(key: &[u8], value: Option<&[u8]>) -> Result<Self, BadChange> {
        let bad_key = BadChange { what: "the key" };
        let mut key = key;
        let group_id = key.field().ok_or(bad_key)?;
        if key.is_empty() {
            let kept = read_value(value, "a group")?;
            return Ok(Self::Group { group_id, kept });
        }
        if key == SHARE {
            let kept = read_value(value, "a share group")?;
            return Ok(Self::Share { group_id, kept });
        }
        if let Some(partition) = codec::decode(key) {
            let position = read_value(value, "a position")?;
            return Ok(Self::Position {
                group_id,
                partition,
                position,
            });
        }
        let member = key.strip_prefix(&MEMBER).ok_or(bad_key)?;
        let member = str::from_utf8(member).map_err(|_| BadChange {
            what: "a member's id",
        })?;
        Ok(Self::Member {
            group_id,
            member: member.into(),
            kept: read_value(value, "a member")?,
        })
    }
}

/// Reads a record's value, if it has one. `what` names the value in an error.
fn read_value<T: Field>(value: Option<&[u8]>, what: &'static str) -> Result<Option<T>, BadChange> {
    let Some(mut value) = value else {
        return Ok(None);
    };
    value.constant(&VERSION).ok_or(BadChange {
        what: "the version",
    })?;
    value.field().map(Some).ok_or(BadChange { what })
}

#[cfg(test)]
mod tests {
    use felix_model::TimeMs;

    use super::*;
    use crate::coordinator::{Assignor, ClassicSession, NativeSession, Pattern, Topic, TopicName};
    use crate::golden;
    use crate::membership::{Client, MemberIdentity, MemberSnapshot, Protocol};

    fn group_id() -> GroupId {
        GroupId {
            tenant: "acme".to_owned(),
            group: "billing".to_owned(),
        }
    }

    fn protocols() -> Vec<Protocol> {
        vec![Protocol {
            name: "range".into(),
            metadata: "topics".into(),
        }]
    }

    fn topic_name(stream: &str) -> TopicName {
        TopicName {
            namespace: "shop".to_owned(),
            stream: stream.to_owned(),
        }
    }

    fn partition(number: u64, shard: u32) -> Partition {
        Partition { number, shard }
    }

    fn check_value(name: &str, change: &Change) {
        let key = change.key();
        golden::check(name, change, &change.value().unwrap(), |value| {
            Change::read(&key, Some(value)).ok()
        });
    }

    #[test]
    fn every_key_keeps_its_bytes() {
        let group = Change::Group {
            group_id: group_id(),
            kept: None,
        };
        let position = Change::Position {
            group_id: group_id(),
            partition: partition(7, 2),
            position: None,
        };
        let member = Change::Member {
            group_id: group_id(),
            member: "m-1".into(),
            kept: None,
        };
        for (name, change) in [
            ("groups-key-group", group),
            ("groups-key-position", position),
            ("groups-key-member", member),
        ] {
            assert_eq!(change.value(), None);
            golden::check(name, &change, &change.key(), |key| {
                Change::read(key, None).ok()
            });
        }
    }

    #[test]
    fn a_share_group_keeps_its_bytes() {
        let change = |kept| Change::Share {
            group_id: group_id(),
            kept,
        };
        let deleted = change(None);
        golden::check("groups-key-share", &deleted, &deleted.key(), |key| {
            Change::read(key, None).ok()
        });
        let record = ShareRecord {
            exists: true,
            settings: [("name".to_owned(), "value".to_owned())].into(),
            streams: [(7, 3)].into(),
        };
        check_value("groups-share-group", &change(Some(record)));
    }

    #[test]
    fn a_position_keeps_its_bytes() {
        let position = Position {
            offset: 41,
            generation: -1,
            metadata: "note".into(),
            committed_at: TimeMs(1_000),
        };
        let change = Change::Position {
            group_id: group_id(),
            partition: partition(7, 2),
            position: Some(position),
        };
        check_value("groups-position", &change);
    }

    #[test]
    fn both_kinds_of_group_keep_their_bytes() {
        let member = |id: &str, instance: Option<&str>| MemberSnapshot {
            who: MemberIdentity {
                member: id.into(),
                instance: instance.map(Into::into),
            },
            client: Client {
                id: "client".to_owned(),
                host: "host".to_owned(),
            },
            session_ms: 45_000,
            rebalance_ms: 300_000,
            protocols: protocols(),
            assignment: "partitions".into(),
        };
        let members = ClassicSnapshot {
            revision: 9,
            is_stable: true,
            protocol: Some("range".into()),
            leader: Some("m-1".into()),
            members: vec![member("m-1", Some("static")), member("m-2", None)],
        };
        for (name, kind, classic) in [
            ("groups-classic-group", Kind::Classic, Some(members)),
            ("groups-consumer-group", Kind::Consumer, None),
        ] {
            let record = GroupRecord {
                kind,
                generation: 5,
                protocol_type: "consumer".to_owned(),
                classic,
            };
            check_value(
                name,
                &Change::Group {
                    group_id: group_id(),
                    kept: Some(record),
                },
            );
        }
    }

    #[test]
    fn a_member_keeps_its_bytes_with_and_without_each_optional_field() {
        let plain = MemberRecord {
            instance: None,
            rack: None,
            rebalance_ms: 300_000,
            reads: [
                (topic_name("gone"), None),
                (
                    topic_name("orders"),
                    Some(Topic {
                        number: 7,
                        width: 4,
                    }),
                ),
            ]
            .into(),
            pattern: None,
            assignor: None,
            client: "client".to_owned(),
            host: "host".to_owned(),
            epoch: 6,
            epoch_before: 5,
            is_away: false,
            assigned: [partition(7, 0), partition(7, 3), partition(8, 1)].into(),
            revoking: [partition(7, 2)].into(),
            target: [].into(),
            native: None,
            classic: None,
        };
        let native = MemberRecord {
            rack: Some("east".to_owned()),
            assignor: Some(Assignor::Uniform),
            native: Some(NativeSession {
                timeout_ms: 10_000,
                joined: 3,
            }),
            ..plain.clone()
        };
        let full = MemberRecord {
            instance: Some("static".into()),
            assignor: Some(Assignor::Range),
            is_away: true,
            pattern: Some(Box::new(Pattern {
                text: "ord.*".to_owned(),
                matches: [topic_name("orders")].into(),
            })),
            classic: Some(Box::new(ClassicSession {
                timeout_ms: 45_000,
                protocols: protocols(),
                assignment: "partitions".into(),
            })),
            ..native.clone()
        };
        for (name, record) in [
            ("groups-member-plain", plain),
            ("groups-member-native", native),
            ("groups-member-full", full),
        ] {
            check_value(
                name,
                &Change::Member {
                    group_id: group_id(),
                    member: "m-1".into(),
                    kept: Some(record),
                },
            );
        }
    }
}
