//! Encodes the members of a classic group. They follow the other fields of the group's record.
//!
//! ```text
//! revision u64, is_stable u8, protocol name?, leader name?,
//! members u32 times: id text, instance name?, client text, host text, session_ms u64, rebalance_ms u64,
//!                    protocols u32 times: name text, metadata bytes;  assignment bytes
//! a classic member of a KIP-848 group: session_ms u64, protocols and assignment as above
//! name?: u8 (0 absent), then text     bytes: length u32, content
//! ```

use bytes::BufMut;
use felix_model::codec::{Cursor, Encoding, Field, Length, layout};

use super::consumer::ClassicSession;
use crate::membership::{ClassicSnapshot, Client, MemberIdentity, MemberSnapshot, Protocol};

/// The size limit of a group's encoded members. A larger group is saved without its members, so they must rejoin after
/// a restart. Kafka's limit is a quarter of this.
const MEMBERS_BYTES_MAX: usize = 4 * 1024 * 1024;

layout! {
    ClassicSnapshot { revision, is_stable, protocol, leader, members as Members }
    MemberSnapshot { who, client, session_ms, rebalance_ms, protocols, assignment }
    MemberIdentity { member, instance }
    Client { id, host }
    Protocol { name, metadata }
    ClassicSession { timeout_ms, protocols, assignment }
}

/// A list of members, which is stored as empty if it exceeds [`MEMBERS_BYTES_MAX`].
struct Members;

impl Encoding<Vec<MemberSnapshot>> for Members {
    fn put(members: &Vec<MemberSnapshot>, to: &mut impl BufMut) {
        let mut list = Vec::new();
        u32::put_length(members.len(), &mut list);
        for member in members {
            member.put(&mut list);
            if list.len() > MEMBERS_BYTES_MAX {
                return u32::put_length(0, to);
            }
        }
        to.put_slice(&list);
    }

    fn read(from: &mut impl Cursor) -> Option<Vec<MemberSnapshot>> {
        from.field()
    }
}
