use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::{Offset, TimeMs};

const VERSION: u16 = 1;
const FILE: Envelope = Envelope::new(b"TEST");

#[derive(Debug, PartialEq)]
struct Sample {
    name: String,
    key: Bytes,
    start: Offset,
    expires: Option<TimeMs>,
    shapes: Vec<Shape>,
    note: Arc<str>,
}

#[derive(Debug, PartialEq)]
enum Shape {
    Empty,
    Line(i16),
    Text { text: String },
}

layout! {
    Sample [VERSION] {
        name,
        key as Prefixed<Varint>,
        start as ValidOffset,
        expires as NoneIfMax,
        shapes as Counted<u16>,
        note as Rest,
    }
}
layout! { enum Shape { 0 => Empty, 1 => Line(length), 7 => Text { text as Prefixed<u32> } } }

fn sample() -> Sample {
    Sample {
        name: "n".to_owned(),
        key: "k".into(),
        start: Offset(5),
        expires: None,
        shapes: vec![
            Shape::Empty,
            Shape::Line(-2),
            Shape::Text {
                text: "t".to_owned(),
            },
        ],
        note: "end".into(),
    }
}

#[test]
fn a_layout_writes_its_fields_in_order_and_reads_them_back() {
    let expected: [&[u8]; 7] = [
        b"\0\x01",
        b"\0\x01n",
        b"\x01k",
        b"\0\0\0\0\0\0\0\x05",
        &[0xff; 8],
        b"\0\x03\0\x01\xff\xfe\x07\0\0\0\x01t",
        b"end",
    ];
    assert_eq!(encode(&sample()), expected.concat());
    assert_eq!(decode(&expected.concat()), Some(sample()));
}

#[test]
fn another_constant_or_an_unknown_tag_is_refused() {
    let mut bytes = encode(&sample());
    bytes[1] = 2;
    assert_eq!(decode::<Sample>(&bytes), None);
    assert_eq!(decode::<Shape>(&[2]), None);
}

#[test]
fn a_false_count_or_length_is_refused_without_allocating_for_it() {
    let huge = [0xff; 12];
    assert_eq!(<Counted<u64>>::read(&mut &huge[..]), None::<Vec<u32>>);
    assert_eq!(<Prefixed<u64>>::read(&mut &huge[..]), None::<Bytes>);
    assert_eq!(Bytes::copy_from_slice(&huge).field::<Bytes>(), None);
}

#[test]
fn overlong_text_is_cut_between_characters() {
    let text: String = decode(&encode(&"ä".repeat(40_000))).unwrap();
    assert_eq!(text, "ä".repeat(32_767));
}

#[test]
fn a_cursor_over_shared_bytes_does_not_copy() {
    let input = Bytes::from(encode(&Bytes::from("value")));
    let value: Bytes = input.clone().field().unwrap();
    assert_eq!(value.as_ptr(), input[4..].as_ptr());
}

#[test]
fn an_envelope_tells_damage_from_another_format() {
    let mut file = FILE.encode(&7_u32);
    assert_eq!(file, FILE.encode_array::<12>(&7_u32));
    assert_eq!(FILE.decode(&file), Some(7_u32));
    assert_eq!(FILE.decode::<u16>(&file), None);
    assert_eq!(Envelope::new(b"ELSE").open(&file), Err(BadEnvelope::Magic));
    assert_eq!(FILE.open(&file[..3]), Err(BadEnvelope::Checksum));
    file[0] ^= 1;
    assert_eq!(FILE.open(&file), Err(BadEnvelope::Checksum));
}

proptest! {
    #[test]
    fn a_varint_round_trips(number: u64, shift in 0..64_u32) {
        let number = Varint(number >> shift);
        prop_assert_eq!(decode(&encode(&number)), Some(number));
    }

    #[test]
    fn both_cursors_agree_on_damaged_input(at: prop::sample::Index, byte: u8, end: prop::sample::Index) {
        let mut bytes = encode(&sample());
        *at.get_mut(&mut bytes) = byte;
        bytes.truncate(end.index(bytes.len() + 1));
        let borrowed = bytes.as_slice().field::<Sample>();
        prop_assert_eq!(borrowed, Bytes::from(bytes).field());
    }
}
