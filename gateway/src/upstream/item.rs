//! Encodes an event once for all browsers that use the same encoding.

use std::sync::OnceLock;
use std::time::Instant;

use axum::extract::ws::{Message, Utf8Bytes};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{BufMut as _, Bytes, BytesMut};

use super::ring::Weighed;
use crate::session::Shape;

/// Kind byte of a binary event, in both layouts.
const KIND_EVENT: u8 = 1;

/// The header size of an event with the `binary` feature, in bytes.
const BINARY_HEAD: u8 = 32;

/// The header size of an event with the `binary_events` feature, in bytes.
const BINARY_EVENTS_HEAD: u8 = 40;

/// An event.
#[derive(Debug)]
pub(crate) struct Item {
    /// The event's offset, or `None` on an in-memory stream.
    pub(crate) offset: Option<u64>,
    /// The number of offsets directly before this event that hold no event.
    pub(crate) skipped_before: u64,
    /// When the event was appended, in Unix microseconds, or 0 if unknown.
    pub(crate) time_us: u64,
    pub(crate) payload: Bytes,
    /// The time at which the gateway received the event.
    pub(crate) arrived: Instant,
    text: OnceLock<Utf8Bytes>,
    binary: OnceLock<Bytes>,
}

/// The parts of an encoded event that depend on the browser.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Encoding<'a> {
    pub(crate) shape: Shape,
    pub(crate) alias: &'a str,
    pub(crate) slot: Option<&'a str>,
    pub(crate) sub: u32,
}

impl Weighed for Item {
    /// Estimates the event's memory use. The payload counts three times: once raw, and once for each cached
    /// encoding.
    fn bytes(&self) -> usize {
        3 * self.payload.len()
    }
}

impl Item {
    pub(crate) fn new(offset: Option<u64>, payload: Bytes, arrived: Instant) -> Self {
        Self {
            offset,
            skipped_before: 0,
            time_us: 0,
            payload,
            arrived,
            text: OnceLock::new(),
            binary: OnceLock::new(),
        }
    }

    /// Encodes the event for one browser. For an unnamed subscription (no slot), the result is cached and shared,
    /// because every browser uses the same alias and number for the stream.
    pub(crate) fn message(&self, encoding: Encoding<'_>) -> Message {
        match (encoding.shape, encoding.slot) {
            (Shape::Text, None) => {
                Message::Text(self.text.get_or_init(|| self.text(encoding)).clone())
            }
            (Shape::Text, Some(_)) => Message::Text(self.text(encoding)),
            (Shape::Binary, None) => Message::Binary(
                self.binary
                    .get_or_init(|| self.binary(encoding.sub))
                    .clone(),
            ),
            (Shape::Binary, Some(_)) => Message::Binary(self.binary(encoding.sub)),
            // The `binary_events` header holds the send time, so browsers cannot share this encoding.
            (Shape::BinaryEvents, _) => Message::Binary(self.binary_events(encoding.sub)),
        }
    }

    fn text(&self, encoding: Encoding<'_>) -> Utf8Bytes {
        use std::fmt::Write as _;
        let mut text = String::with_capacity(96 + self.payload.len().div_ceil(3) * 4);
        text.push_str(r#"{"type":"event","stream":""#);
        // Aliases and slots need no JSON escaping.
        text.push_str(encoding.alias);
        if let Some(slot) = encoding.slot {
            text.push_str(r#"","slot":""#);
            text.push_str(slot);
        }
        text.push_str(r#"","offset":"#);
        let written = match self.offset {
            Some(offset) => write!(text, "{offset}"),
            None => write!(text, "null"),
        };
        text.push_str(r#","payload":""#);
        STANDARD.encode_string(&self.payload, &mut text);
        text.push('"');
        let skipped = match self.skipped_before {
            0 => Ok(()),
            skipped => write!(text, r#","skipped_before":{skipped}"#),
        };
        // Writing to a string cannot fail.
        debug_assert!(written.and(skipped).is_ok());
        text.push('}');
        text.into()
    }

    fn binary(&self, sub: u32) -> Bytes {
        let mut frame = self.head(BINARY_HEAD, sub);
        frame.put_u64_le(self.skipped_before);
        frame.put_u64_le(self.time_us);
        frame.put_slice(&self.payload);
        frame.freeze()
    }

    fn binary_events(&self, sub: u32) -> Bytes {
        let mut frame = self.head(BINARY_EVENTS_HEAD, sub);
        frame.put_u32_le(u32::try_from(self.skipped_before).unwrap_or(u32::MAX));
        frame.put_u32_le(0);
        let handed = crate::identity::now().0.saturating_mul(1_000);
        let waited = u64::try_from(self.arrived.elapsed().as_micros()).unwrap_or(u64::MAX);
        frame.put_u64_le(handed.saturating_sub(waited));
        frame.put_u64_le(handed);
        frame.put_slice(&self.payload);
        frame.freeze()
    }

    fn head(&self, length: u8, sub: u32) -> BytesMut {
        let mut frame = BytesMut::with_capacity(usize::from(length) + self.payload.len());
        frame.put_u8(KIND_EVENT);
        frame.put_u8(length);
        frame.put_u16_le(0);
        frame.put_u32_le(sub);
        frame.put_u64_le(self.offset.unwrap_or(u64::MAX));
        frame
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoding(shape: Shape, slot: Option<&str>) -> Encoding<'_> {
        Encoding {
            shape,
            alias: "edits",
            slot,
            sub: 7,
        }
    }

    fn item(offset: Option<u64>, skipped_before: u64) -> Item {
        Item {
            skipped_before,
            time_us: 9,
            ..Item::new(offset, Bytes::from_static(b"hi"), Instant::now())
        }
    }

    #[test]
    fn a_text_event_matches_the_specification() {
        let text = |item: Item, slot| {
            let Message::Text(text) = item.message(encoding(Shape::Text, slot)) else {
                panic!("not text");
            };
            text.as_str().to_owned()
        };
        let plain = r#"{"type":"event","stream":"edits","offset":3,"payload":"aGk="}"#;
        assert_eq!(text(item(Some(3), 0), None), plain);
        let skipped = r#"{"type":"event","stream":"edits","offset":null,"payload":"aGk=","skipped_before":2}"#;
        assert_eq!(text(item(None, 2), None), skipped);
        let slotted = r#"{"type":"event","stream":"edits","slot":"a","offset":3,"payload":"aGk="}"#;
        assert_eq!(text(item(Some(3), 0), Some("a")), slotted);
    }

    #[test]
    fn a_binary_event_has_a_header_of_32_bytes_and_the_published_one_40() {
        let bytes = |shape| {
            let Message::Binary(bytes) = item(None, 5).message(encoding(shape, None)) else {
                panic!("not binary");
            };
            bytes
        };
        let ours = bytes(Shape::Binary);
        assert_eq!(&ours[..8], [1, 32, 0, 0, 7, 0, 0, 0]);
        assert_eq!(&ours[8..16], [255; 8]);
        assert_eq!(ours[16], 5);
        assert_eq!(ours[24], 9);
        assert_eq!(&ours[32..], b"hi");
        let published = bytes(Shape::BinaryEvents);
        assert_eq!((published[0], published[1], published[16]), (1, 40, 5));
        assert_eq!(&published[40..], b"hi");
    }

    #[test]
    fn browsers_with_the_same_encoding_share_one_buffer() {
        let item = item(Some(1), 0);
        let address = |message: Message| {
            let Message::Binary(bytes) = message else {
                panic!("not binary");
            };
            bytes.as_ptr()
        };
        let first = address(item.message(encoding(Shape::Binary, None)));
        assert_eq!(first, address(item.message(encoding(Shape::Binary, None))));
        assert_ne!(
            first,
            address(item.message(encoding(Shape::Binary, Some("a"))))
        );
    }
}
