//! Tests against a faulty store in memory, and against a directory.

mod entry;
mod faulty;
mod formats;
mod reading;
mod transfers;

use bytes::Bytes;
use felix_model::{BatchBuilder, BatchOptions, Generation, Offset, patch};

use crate::{BuiltPiece, Keys, PieceBuilder};

fn keys(digits: &str) -> Keys {
    let lines: Vec<_> = digits.chars().map(|it| it.to_string().repeat(64)).collect();
    Keys::parse(&lines.join("\n")).unwrap()
}

/// A batch of one record.
fn batch(offset: u64, time_ms: i64, value_bytes: usize) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let value = vec![offset as u8; value_bytes];
    builder.push(time_ms, None, Some(&value), &[]).unwrap();
    let mut batch = builder.finish().unwrap();
    patch(&mut batch, Offset(offset), Generation(1));
    batch.freeze()
}

/// A piece in which each record's time is its offset, and every odd offset is aborted.
fn piece(keys: &Keys, name: &str, offsets: std::ops::Range<u64>, value_bytes: usize) -> BuiltPiece {
    let mut builder = PieceBuilder::new(keys, name).unwrap();
    for offset in offsets {
        let batch = batch(offset, offset as i64, value_bytes);
        builder.push(&batch, offset % 2 == 1).unwrap();
    }
    builder.finish().unwrap()
}
