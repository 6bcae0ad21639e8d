//! Encodes the blocks of the promises file. `docs/internals/replication.md` describes them.
//!
//! Every block with entries is written twice in a row, so damage to one copy loses nothing. Applying a block twice has the
//! same effect as applying it once, which lets earlier releases read the file.

use bytes::Bytes;
use felix_model::batch::checksum;
use felix_model::codec::{self, Cursor, Field, Prefixed};

const MAGIC: [u8; 4] = *b"FXP1";
const EMPTY_BLOCK_BYTES: usize = 12;
const HEAD_BLOCK_BYTES: usize = EMPTY_BLOCK_BYTES + 32;

/// The head of the file.
#[derive(Clone, Copy)]
pub(super) struct Head {
    /// The id of the boot in which the file was written.
    pub(super) boot: u128,
    /// The stamp that reveals whether the file was copied.
    pub(super) stamp: u128,
}

/// The decoded contents of a file.
pub(super) struct Contents {
    /// The file's head, or `None` if the head is damaged.
    pub(super) head: Option<Head>,
    /// The encoded entries of each block, oldest first.
    pub(super) bodies: Vec<Bytes>,
    /// Whether damage was found.
    pub(super) was_damaged: bool,
}

/// Encodes the start of a file: the head, and then an empty block. The empty block signals that all later blocks are
/// written twice.
pub(super) fn head(head: Head) -> Vec<u8> {
    [block(&codec::encode(&(head.boot, head.stamp))), block(&[])].concat()
}

pub(super) fn twice(body: &[u8]) -> Vec<u8> {
    block(body).repeat(2)
}

fn block(body: &[u8]) -> Vec<u8> {
    let mut block = Vec::new();
    MAGIC.put(&mut block);
    checksum(body).put(&mut block);
    Prefixed::<u32>::put_slice(body, &mut block);
    block
}

/// The body of the block that begins at `at`.
fn body_at(file: &Bytes, at: usize) -> Option<Bytes> {
    let mut rest = file.slice(at.min(file.len())..);
    rest.constant(&MAGIC)?;
    let sum: u32 = rest.field()?;
    let body: Bytes = rest.field()?;
    (sum == checksum(&body)).then_some(body)
}

/// Decodes a promises file. Returns `None` if damage has destroyed any entries.
pub(super) fn parse(file: &Bytes) -> Option<Contents> {
    let mut first = body_at(file, 0);
    let marker = body_at(file, HEAD_BLOCK_BYTES).filter(Bytes::is_empty);
    let mut at = EMPTY_BLOCK_BYTES + first.as_ref().map_or(32, Bytes::len);
    let is_doubled = marker.is_some()
        || (at == HEAD_BLOCK_BYTES
            && body_at(file, at).is_none()
            && body_at(file, at + EMPTY_BLOCK_BYTES).is_some());
    if first.is_none() && marker.is_none() {
        return None;
    }
    let mut contents = Contents {
        was_damaged: first.is_none() || (is_doubled && marker.is_none()),
        head: first
            .as_mut()
            .and_then(Cursor::field)
            .map(|(boot, stamp)| Head { boot, stamp }),
        bodies: first.into_iter().collect(),
    };
    at += if is_doubled { EMPTY_BLOCK_BYTES } else { 0 };
    let block_bytes = |body: &Bytes| EMPTY_BLOCK_BYTES + body.len();
    // Each write is flushed before the next, so only the end of the file can be torn.
    while let Some((start, body)) = (at..file.len()).find_map(|at| Some((at, body_at(file, at)?))) {
        let skipped = start - at;
        let length = block_bytes(&body);
        at = start + length;
        let is_second_copy =
            is_doubled && skipped == length && body_at(file, at).as_ref() != Some(&body);
        if skipped > 0 && !is_second_copy {
            return None;
        }
        if is_doubled && skipped == 0 {
            contents.was_damaged |= body_at(file, at).is_none() && at + length <= file.len();
            at += length;
        }
        contents.was_damaged |= skipped > 0;
        contents.bodies.push(body);
    }
    // A file is created atomically, with at least one block after the empty block. If there is none, the file is
    // damaged.
    (!is_doubled || contents.bodies.len() > usize::from(contents.head.is_some()))
        .then_some(contents)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;

    #[test]
    fn a_file_keeps_its_bytes() {
        let file = [head(Head { boot: 1, stamp: 2 }), twice(b"entries")].concat();
        golden::check(
            "promises-file",
            &((1, 2), Bytes::from("entries")),
            &file,
            |file| {
                let mut contents = parse(&Bytes::copy_from_slice(file))?;
                let head = contents.head?;
                Some(((head.boot, head.stamp), contents.bodies.pop()?))
            },
        );
    }
}
