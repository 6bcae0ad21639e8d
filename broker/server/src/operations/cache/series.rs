//! Admits numbered writes, and ties each to the principal that sent it.

use felix_auth::Principal;
use felix_engine::cache::{CacheOp, Numbered};
use felix_model::codec::Cursor;
use felix_model::forms::WriteId;
use felix_wire::extension::requests::{EarlierWrite, WriteNumber};
use sha2::{Digest, Sha256};

use crate::operations::client::Client;

/// Converts the number of a call. It has no owner until [`admit`] gives it one.
#[inline]
pub(super) fn numbered(
    number: Option<&WriteNumber>,
    follows: Option<&EarlierWrite>,
) -> Option<Numbered> {
    let number = number?;
    Some(Numbered {
        id: WriteId {
            series: number.series,
            owner: 0,
            slot: number.slot,
            sequence: number.sequence,
        },
        is_repeat: number.repeats > 0,
        follows: follows.map(|earlier| (earlier.slot, earlier.sequence)),
    })
}

/// Makes the client's principal the owner of the numbered writes, so that no other principal gets their answers.
pub(super) fn admit(client: &Client, ops: &mut [CacheOp]) {
    let mut owner = None;
    for numbered in ops.iter_mut().filter_map(CacheOp::numbered_mut) {
        let compute = || {
            *client
                .series_owner
                .get_or_init(|| owner_of(&client.principal))
        };
        numbered.id.owner = *owner.get_or_insert_with(compute);
    }
}

/// The digest is stored in logs, so it must never change.
fn owner_of(principal: &Principal) -> u64 {
    let digest = Sha256::digest(principal.subject.as_bytes());
    let mut bytes: &[u8] = &digest;
    bytes.field().unwrap_or_default()
}
