//! Frames keep their format, and bad ones are refused.

use bytes::{Bytes, BytesMut};
use felix_engine::replica::{
    Body, Chunk, Downstream, Forgotten, History, Message, Offer, ReplicaReport, Tip, Upstream,
};
use felix_model::{Generation, Offset};
use felix_replication::codec::{
    DiskState, FreeSpace, Malformed, decode, decode_disk_state, decode_free_space, encode,
    encode_disk_state, encode_free_space,
};

use crate::cluster::{batch, log};

/// One frame of each kind. Brokers of different versions rely on these bytes.
const FRAMES: &[u8] = include_bytes!("../../../../tests/sim/fuzz/inputs/replication/every-message");

#[test]
fn every_message_matches_its_fixture_and_decodes_byte_by_byte() {
    let mut encoded = Vec::new();
    messages()
        .iter()
        .for_each(|message| encode(&log(), message, &mut encoded));
    assert_eq!(encoded, FRAMES);
    let (mut input, mut decoded) = (BytesMut::zeroed(8), Vec::new());
    for byte in FRAMES {
        input.extend([byte]);
        decoded.extend(decode(&mut input).unwrap().map(|(_, message)| message));
    }
    assert_eq!(decoded, messages());
}

#[test]
fn an_oversized_frame_is_refused_by_its_length_and_no_flipped_bit_panics() {
    assert_eq!(
        decode(&mut BytesMut::from(&[3, 0, 0, 0][..])),
        Err(Malformed)
    );
    for bit in 0..FRAMES.len() * 8 {
        let mut damaged = FRAMES.to_vec();
        damaged[bit / 8] ^= 1 << (bit % 8);
        crate::entry::replication(&damaged);
    }
}

#[test]
fn a_disk_state_has_a_fixed_encoding_and_decodes_only_when_complete() {
    let state = DiskState {
        progress: 1,
        remembered: 2,
        checked: 3,
        is_full: true,
    };
    let mut frame = Vec::new();
    encode_disk_state(state, &mut frame);
    let numbers = [29 << 32, 1, 2, 3_u64].map(u64::to_be_bytes);
    assert_eq!(frame, [numbers.as_flattened(), &[1]].concat());
    let mut input = BytesMut::new();
    for byte in frame {
        assert_eq!(
            (decode_disk_state(&mut input), decode(&mut input)),
            (None, Ok(None))
        );
        input.extend([byte]);
    }
    assert_eq!(decode_disk_state(&mut input), Some(state));
    assert!(input.is_empty());
}

#[test]
fn free_space_has_a_fixed_encoding_and_decodes_only_when_complete() {
    let (bytes, is_low, mut frame) = (7, true, Vec::new());
    encode_free_space(FreeSpace { bytes, is_low }, &mut frame);
    assert_eq!(frame, [0, 0, 0, 13, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 7, 1]);
    let mut input = BytesMut::from(&frame[..16]);
    assert_eq!(decode_free_space(&mut input), None);
    assert_eq!(decode(&mut input), Ok(None));
    input.extend([1]);
    assert_eq!(
        decode_free_space(&mut input),
        Some(FreeSpace { bytes, is_low })
    );
    assert!(input.is_empty());
}

#[test]
fn a_history_with_bare_generations_has_one_encoding_that_older_releases_refuse() {
    use felix_model::codec::{decode, encode};
    let history = |bare: &[u32]| History {
        starts: vec![(Generation(1), Offset(0)), (Generation(2), Offset(0))],
        bare: bare.iter().copied().map(Generation).collect(),
    };
    let bytes = encode(&history(&[2]));
    assert_eq!(
        bytes[..16],
        [255, 255, 255, 255, 0, 0, 0, 1, 0, 0, 0, 2, 0, 0, 0, 2]
    );
    assert_eq!(decode(&bytes), Some(history(&[2])));
    assert_eq!(decode::<Vec<(Generation, Offset)>>(&bytes), None);
    assert_eq!(decode::<History>(&bytes[12..]), None, "unmarked");
    for bare in [&[3][..], &[2, 1], &[2, 2]] {
        assert_eq!(decode::<History>(&encode(&history(bare))), None, "{bare:?}");
    }
}

pub(crate) fn messages() -> Vec<Message> {
    let (generation, end, bytes) = (Generation(3), Offset(9), Bytes::from("abc"));
    let down = [
        Downstream::Fence,
        Downstream::Offer(Offer {
            run: 1,
            history: History::from(vec![(generation, Offset(4))]),
            end,
        }),
        Downstream::Append(Offset(8), vec![batch(end, generation, &[("k", None)])]),
        Downstream::Chunk(Chunk {
            copy: 1,
            index: 2,
            count: 4,
            end,
            bytes: bytes.clone(),
        }),
        Downstream::Trim(end),
        Downstream::Compact(end, bytes),
        Downstream::Confirm(5),
    ];
    let up = [
        Upstream::Hello(1),
        Upstream::Promised(ReplicaReport {
            run: 1,
            tip: Tip { generation, end },
            forgotten: Forgotten::Suffix,
        }),
        Upstream::Refused(Generation(4)),
        Upstream::Resume {
            end,
            cleaned_to: Offset(2),
        },
        Upstream::Ack(end),
        Upstream::NextChunk { copy: 1, index: 2 },
        Upstream::Confirmed(5),
    ];
    let bodies = down.map(Body::Down).into_iter().chain(up.map(Body::Up));
    bodies.map(|body| Message { generation, body }).collect()
}
