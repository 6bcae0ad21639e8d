//! The function that the fuzz target `replication` runs.

use bytes::BytesMut;
use felix_replication::codec::{
    decode, decode_disk_state, decode_free_space, decode_revision, encode,
};

/// Any bytes decode without a panic, and each message encodes to the bytes that it came from.
pub(crate) fn replication(data: &[u8]) {
    let mut input = BytesMut::from(data);
    decode_revision(&mut input);
    decode_disk_state(&mut input);
    decode_free_space(&mut input);
    while let Ok(Some((log, message))) = decode(&mut input) {
        let mut frame = Vec::new();
        encode(&log, &message, &mut frame);
        assert!(data[..data.len() - input.len()].ends_with(&frame));
        decode_revision(&mut input);
        decode_disk_state(&mut input);
        decode_free_space(&mut input);
    }
}
