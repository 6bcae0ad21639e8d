//! The function that the `store` fuzz target calls.

use bytes::BufMut as _;
use felix_engine::history::{HistoryRecord, Manifest, ObjectName, Section};
use felix_model::batch::checksum;
use felix_store::{Keys, key_of, verify_piece};

/// No bytes cause a panic in a parser of history. Valid checksums are added, so that the input gets past them.
pub(crate) fn store(data: &[u8]) {
    let keys = Keys::default();
    let text = String::from_utf8_lossy(data);
    let _ = (Keys::parse(&text), ObjectName::parse(&text));
    let _ = HistoryRecord::from_value(data);
    let _ = (key_of("name", data), keys.unseal("name", data));
    let _ = verify_piece(&keys, "name", data);

    let summed = [data, &checksum(data).to_be_bytes()].concat();
    let _ = (Manifest::decode(&summed), Section::decode(&summed));

    // As a footer, after as many bytes of blocks as its first two bytes say.
    if let Some((blocks, footer)) = data.split_first_chunk() {
        let blocks = vec![0; u16::from_be_bytes(*blocks).into()];
        let _ = verify_piece(&keys, "name", &piece(blocks, footer));
    }

    // As the only block of a piece that ends at offset 3.
    let mut footer = Vec::new();
    footer.put_u64(0);
    footer.put_u32(1);
    footer.put_u64(3);
    footer.put_i64(0);
    footer.put_u32(data.len() as u32);
    footer.put_u32(checksum(data));
    if let Ok(offsets) = verify_piece(&keys, "name", &piece(data.to_vec(), &footer)) {
        assert_eq!(offsets.end.0, 3);
    }
}

pub(crate) fn piece(mut blocks: Vec<u8>, footer: &[u8]) -> Vec<u8> {
    let mut envelope = footer.to_vec();
    envelope.put_bytes(0, 24);
    envelope.put_u32(footer.len() as u32);
    envelope.put_slice(b"\0\x01FXPC");
    envelope.put_u32(checksum(b"name") ^ checksum(&envelope));
    blocks.append(&mut envelope);
    blocks
}
