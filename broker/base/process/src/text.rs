//! Reads text the way editors and shells save it: UTF-8 or UTF-16, with or without a byte-order
//! mark, with LF or CRLF. Every text file that a program reads goes through here.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::Path;

use crate::size::show_size;

const UTF8_MARK: &[u8] = b"\xef\xbb\xbf";
const UTF16_LE_MARK: &[u8] = b"\xff\xfe";
const UTF16_BE_MARK: &[u8] = b"\xfe\xff";

/// The limit for configuration files and others that people write by hand.
pub const CONFIG_BYTES_MAX: u64 = 4 << 20;

/// The size limit of a file that holds a secret: four times the size of the largest token.
const SECRET_BYTES_MAX: u64 = 64 << 10;

/// Reads a file that holds one token, password or URL, without the white space around it.
pub fn read_secret(file: &Path) -> io::Result<String> {
    Ok(read(file, SECRET_BYTES_MAX)?.trim().to_owned())
}

/// Reads a text file of at most `limit` bytes.
pub fn read(file: &Path, limit: u64) -> io::Result<String> {
    decode(&read_bytes(File::open(file)?, limit)?)
}

/// Reads to the end, and fails with `FileTooLarge` as soon as there are more than `limit` bytes.
pub fn read_bytes(from: impl Read, limit: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    from.take(limit + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > limit {
        let message = format!("it is too large ({} at most)", show_size(limit));
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
}

/// Turns the contents of a text file into a string with LF line ends.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let mut utf8 = Vec::new();
    to_utf8(bytes)?.read_to_end(&mut utf8)?;
    match String::from_utf8(utf8) {
        Ok(text) if !text.contains('\0') => Ok(text.replace("\r\n", "\n")),
        _ => Err(invalid(
            "it is neither UTF-8 nor UTF-16 with a byte-order mark",
        )),
    }
}

/// Drops a byte-order mark and converts UTF-16. Input without a mark passes through unchanged.
pub fn to_utf8<'a>(mut from: impl BufRead + 'a) -> io::Result<Box<dyn BufRead + 'a>> {
    // Read one byte at a time. A pipe may pause after a line that is shorter than a byte-order
    // mark, and a longer read would block.
    let mut head = Vec::new();
    loop {
        let ended = from.by_ref().take(1).read_to_end(&mut head)? == 0;
        let unit = match head.as_slice() {
            UTF8_MARK => return Ok(Box::new(from)),
            UTF16_LE_MARK => u16::from_le_bytes,
            UTF16_BE_MARK => u16::from_be_bytes,
            [0xef | 0xfe | 0xff] | [0xef, 0xbb] if !ended => continue,
            _ => return Ok(Box::new(Cursor::new(head).chain(from))),
        };
        return Ok(Box::new(BufReader::new(Utf16 {
            from,
            unit,
            decoded: Default::default(),
        })));
    }
}

/// Converts UTF-16 to UTF-8, never reading beyond the current character.
struct Utf16<R> {
    from: R,
    unit: fn([u8; 2]) -> u16,
    decoded: std::collections::VecDeque<u8>,
}

impl<R: BufRead> Read for Utf16<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.decoded.is_empty() && !self.from.fill_buf()?.is_empty() {
            let units = std::iter::from_fn(|| {
                let mut pair = [0; 2];
                self.from.read_exact(&mut pair).ok()?;
                Some((self.unit)(pair))
            });
            let Some(Ok(letter)) = char::decode_utf16(units).next() else {
                return Err(invalid("this input has an invalid UTF-16 character"));
            };
            self.decoded.extend(letter.encode_utf8(&mut [0; 4]).bytes());
        }
        self.decoded.read(out)
    }
}

fn invalid(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn damaged_text_is_refused() {
        for bytes in [
            &b"\xff\xfea"[..],
            b"\xff\xfe\x3d\xd8",
            b"a\0b\0",
            b"\xef\xbb",
        ] {
            assert!(decode(bytes).is_err(), "{bytes:?}");
        }
    }

    #[test]
    fn endless_input_is_refused_at_the_limit() {
        let error = read_bytes(io::repeat(b'x'), 1024).unwrap_err();
        assert_eq!(error.to_string(), "it is too large (1KiB at most)");
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..Default::default()
        })]

        #[test]
        fn every_encoding_gives_the_same_text(text in "[\\PC\n]*") {
            let saved = format!("\u{feff}{}", text.replace('\n', "\r\n"));
            let little = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big = saved.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for bytes in [text.clone().into_bytes(), saved.into_bytes(), little, big] {
                prop_assert_eq!(&decode(&bytes).unwrap(), &text);
            }
        }
    }
}
