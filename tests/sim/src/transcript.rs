//! Hashes the events of a run, and prints them during a replay.

use std::fmt::{self, Write};

/// A running 64-bit FNV-1a hash of a run's lines. Two runs with the same hash behaved the same.
#[derive(Debug)]
pub(crate) struct Transcript {
    hash: u64,
    lines: u64,
    is_printed: bool,
}

const OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
const PRIME: u64 = 0x0000_0100_0000_01b3;

impl Transcript {
    /// Creates an empty transcript, which also prints its lines if `is_printed` is set.
    pub(crate) fn new(is_printed: bool) -> Self {
        Self {
            hash: OFFSET_BASIS,
            lines: 0,
            is_printed,
        }
    }

    /// Adds a line.
    pub(crate) fn say(&mut self, line: fmt::Arguments<'_>) {
        self.lines += 1;
        if self.is_printed {
            println!("{line}");
        }
        // Hashing cannot fail. If a `Display` fails, it cuts the line at the same point in every run.
        let _ = self.write_fmt(line);
        let _ = self.write_str("\n");
    }

    /// Adds raw bytes.
    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.hash = (self.hash ^ u64::from(*byte)).wrapping_mul(PRIME);
        }
    }

    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }

    /// How many lines there are.
    pub(crate) fn lines(&self) -> u64 {
        self.lines
    }
}

impl Write for Transcript {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.bytes(text.as_bytes());
        Ok(())
    }
}
