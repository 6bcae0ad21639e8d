//! The bytes of a write-ahead file.
//!
//! ```text
//! file    header | round … round | zeros, or rounds with an earlier salt
//! header  magic "FXWA" 4 | version 2 | salt 8 | crc32c 4
//! round   salt 8 | length of the entries 8 | entries | crc32c 4
//! entry   ticket 8 | position in the segment 8 | length 4 | batches
//! ```
//!
//! The salt is random, and changes whenever the file is used again. So neither an old round nor a record's value can
//! pass for a round.

use std::ops::Range;

use bytes::Bytes;
use felix_model::codec::{self, Cursor, Envelope, Field, layout};

const FILE: Envelope = Envelope::new(b"FXWA");
const VERSION: u16 = 1;

pub(super) const HEADER_BYTES: usize = 18;

/// The bytes of an entry apart from its batches.
const ENTRY_BYTES: u64 = 20;

/// The bytes of a round apart from its entries.
const ROUND_BYTES: usize = 20;

struct Header {
    salt: u64,
}

layout! {
    Header [VERSION] { salt }
}

/// A copy of the batches that a log has written to its newest segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    /// The number of the log's ticket.
    pub(crate) ticket: u64,
    /// The position of the batches in the segment.
    pub(crate) position: u64,
    pub(crate) batches: Vec<Bytes>,
}

impl Entry {
    /// The length of the batches.
    pub(crate) fn bytes(&self) -> u64 {
        self.batches.iter().map(|batch| batch.len() as u64).sum()
    }

    fn put(&self, to: &mut Vec<u8>) {
        (self.ticket, self.position).put(to);
        (self.bytes() as u32).put(to);
        for batch in &self.batches {
            to.extend_from_slice(batch);
        }
    }

    fn read(from: &mut Bytes) -> Option<Self> {
        let (ticket, position) = from.field()?;
        let length: u32 = from.field()?;
        Some(Self {
            ticket,
            position,
            batches: vec![from.next_bytes(length as usize)?],
        })
    }
}

pub(super) fn header(salt: u64) -> [u8; HEADER_BYTES] {
    FILE.encode_array(&Header { salt })
}

pub(super) fn round(salt: u64, entries: &[Entry]) -> Vec<u8> {
    let length: u64 = entries
        .iter()
        .map(|entry| ENTRY_BYTES + entry.bytes())
        .sum();
    Envelope::WITHOUT_MAGIC.encode_with(|to| {
        to.reserve(ROUND_BYTES + length as usize);
        (salt, length).put(to);
        entries.iter().for_each(|entry| entry.put(to));
    })
}

/// The decoded contents of a write-ahead file.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Contents {
    /// The entries of all intact rounds.
    pub(super) entries: Vec<Entry>,
    /// Whether no flushed round can be missing.
    pub(super) is_whole: bool,
}

/// Reads a file. A round is written only after the one before it is flushed, so a crash can tear only the last. A bad
/// round with a good one after it is damage. Also returns the place of the last intact round.
pub(super) fn parse(file: &Bytes) -> (Contents, Option<Range<usize>>) {
    let header = file.get(..HEADER_BYTES).and_then(|it| FILE.decode(it));
    let Some(Header { salt }) = header else {
        return Default::default();
    };
    let mut contents = Contents {
        entries: Vec::new(),
        is_whole: true,
    };
    let mut last_round = None;
    let salt: [u8; 8] = codec::encode_array(&salt);
    let finder = memchr::memmem::Finder::new(&salt);
    let mut rest = file.slice(HEADER_BYTES..);
    let mut has_skipped = false;
    while let Some(skipped) = finder.find(&rest) {
        has_skipped |= skipped > 0;
        rest = rest.slice(skipped..);
        if let Some((length, entries)) = parse_round(&rest) {
            contents.entries.extend(entries);
            contents.is_whole = !has_skipped;
            let start = file.len() - rest.len();
            last_round = Some(start..start + length);
            rest = rest.slice(length..);
        } else {
            has_skipped = true;
            rest = rest.slice(salt.len()..);
        }
    }
    (contents, last_round)
}

/// Returns the length and the entries of the round at the start of `bytes`.
fn parse_round(bytes: &Bytes) -> Option<(usize, Vec<Entry>)> {
    let mut rest = bytes.clone();
    let (_salt, length): (u64, u64) = rest.field()?;
    let length = usize::try_from(length).ok()?;
    let mut body = rest.next_bytes(length)?;
    let round = bytes.get(..length + ROUND_BYTES)?;
    Envelope::WITHOUT_MAGIC.open(round).ok()?;
    let mut entries = Vec::new();
    while !body.is_at_end() {
        entries.push(Entry::read(&mut body)?);
    }
    Some((round.len(), entries))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;

    const SALT: u64 = 0x0123_4567_89ab_cdef;

    fn entry(ticket: u64) -> Entry {
        Entry {
            ticket,
            position: 100 * ticket,
            batches: vec![Bytes::from_static(b"batches")],
        }
    }

    /// A file with two rounds, and the position of the second.
    fn file() -> (Vec<u8>, usize) {
        let first = [&header(SALT)[..], &round(SALT, &[entry(1), entry(2)])].concat();
        (
            [&first[..], &round(SALT, &[entry(3)])].concat(),
            first.len(),
        )
    }

    fn read(file: &[u8]) -> Contents {
        parse(&Bytes::copy_from_slice(file)).0
    }

    fn whole(tickets: &[u64]) -> Contents {
        Contents {
            entries: tickets.iter().copied().map(entry).collect(),
            is_whole: true,
        }
    }

    #[test]
    fn a_write_ahead_file_keeps_its_bytes() {
        golden::check("write-ahead", &whole(&[1, 2, 3]), &file().0, |file| {
            Some(read(file)).filter(|it| it.is_whole && it.entries.len() == 3)
        });
    }

    #[test]
    fn a_flipped_bit_is_damage_unless_it_is_in_the_last_round() {
        let (file, last) = file();
        for bit in 0..file.len() * 8 {
            let mut bad = file.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            match bit / 8 < last {
                true => assert!(!read(&bad).is_whole, "bit {bit}"),
                false => assert_eq!(read(&bad), whole(&[1, 2]), "bit {bit}"),
            }
        }
    }

    #[test]
    fn a_torn_round_and_the_rounds_of_an_earlier_use_are_ignored() {
        let (file, last) = file();
        for length in last..file.len() {
            let torn = [&file[..length], &round(SALT + 1, &[entry(4)])].concat();
            assert_eq!(read(&torn), whole(&[1, 2]), "{length} bytes");
        }
    }

    #[test]
    fn any_bytes_under_a_right_checksum_are_read_without_a_panic() {
        for seed in 0..5_000_u32 {
            let noise = (0..seed % 64).map(|at| crc32c::crc32c(&(seed * 64 + at).to_be_bytes()));
            // Most bytes are zero, so that some lengths are plausible.
            let body: Vec<u8> = noise
                .map(|it| (it >> 8) as u8 * u8::from(it % 4 == 0))
                .collect();
            let length =
                [body.len() as u64, u64::MAX - u64::from(seed % 32)][usize::from(seed % 7 == 0)];
            let round = Envelope::WITHOUT_MAGIC.encode_with(|to| {
                (SALT, length).put(to);
                to.extend(&body);
            });
            let found = read(&[&header(SALT)[..], &round].concat());
            assert!(found.entries.iter().map(Entry::bytes).sum::<u64>() <= body.len() as u64);
        }
    }
}
