//! Reads text the way editors and shells save it: UTF-8 or UTF-16, with or without a byte-order
//! mark, with LF or CRLF. Every text file that a program reads goes through here.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::Path;

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};

use crate::size::show_size;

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
    while matches!(head.as_slice(), [] | [0xef | 0xfe | 0xff] | [0xef, 0xbb])
        && from.by_ref().take(1).read_to_end(&mut head)? > 0
    {}
    Ok(match Encoding::for_bom(&head) {
        None => Box::new(Cursor::new(head).chain(from)),
        Some((encoding, _)) if encoding == UTF_8 => Box::new(from),
        Some((encoding, _)) => Box::new(BufReader::new(Utf16 {
            from,
            decoder: encoding.new_decoder_without_bom_handling(),
            decoded: VecDeque::new(),
            has_ended: false,
            is_damaged: false,
        })),
    })
}

/// Converts UTF-16 as it arrives, and fails at a damaged character. The reader of `encoding_rs_io` would replace it.
struct Utf16<R> {
    from: R,
    decoder: Decoder,
    decoded: VecDeque<u8>,
    has_ended: bool,
    is_damaged: bool,
}

impl<R: BufRead> Read for Utf16<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.decoded.is_empty() && !self.has_ended && !self.is_damaged {
            let input = self.from.fill_buf()?;
            self.has_ended = input.is_empty();
            let mut text = [0; 4096];
            let (result, read, written) =
                self.decoder
                    .decode_to_utf8_without_replacement(input, &mut text, self.has_ended);
            self.from.consume(read);
            self.decoded.extend(text.iter().take(written));
            self.is_damaged = matches!(result, DecoderResult::Malformed(..));
        }
        if self.decoded.is_empty() && self.is_damaged {
            return Err(invalid("this input has an invalid UTF-16 character"));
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
    fn a_short_line_is_returned_without_reading_further() {
        struct Paused;
        impl Read for Paused {
            fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
                Err(io::ErrorKind::WouldBlock.into())
            }
        }
        for bytes in [&b"\n"[..], b"\xef\xbb\xbf\n", b"\xff\xfe\n\0"] {
            let mut text = to_utf8(BufReader::new(bytes.chain(Paused))).unwrap();
            let mut line = String::new();
            text.read_line(&mut line).unwrap();
            assert_eq!(line, "\n");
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
