//! Packs the values that one commit wrote into one allocation.
//!
//! ```text
//! for each put in order: key length u32 | value length u32 | key | value        (big-endian)
//! ```

use bytes::{BufMut, Bytes, BytesMut};
use felix_model::codec::{Cursor, Field, layout};
use felix_model::forms::Change;

const LENGTHS: usize = 8;

struct Lengths {
    key: u32,
    value: u32,
}

layout! { Lengths { key, value } }

/// Packs the values of a commit; `None` when it wrote none.
pub(super) fn pack(changes: &[Change]) -> Option<Bytes> {
    let puts = || {
        changes.iter().filter_map(|change| match change {
            Change::Put { key, value } => Some((key, value)),
            Change::Delete { .. } => None,
        })
    };
    let bytes: usize = puts()
        .map(|(key, value)| LENGTHS + key.len() + value.len())
        .sum();
    if bytes == 0 {
        return None;
    }
    let mut packed = BytesMut::with_capacity(bytes);
    for (key, value) in puts() {
        let lengths = Lengths {
            key: key.len().try_into().ok()?,
            value: value.len().try_into().ok()?,
        };
        lengths.put(&mut packed);
        packed.put_slice(key);
        packed.put_slice(value);
    }
    Some(packed.freeze())
}

/// The last value that the commit put for a key.
pub(super) fn find(packed: &Bytes, wanted: &[u8]) -> Option<Bytes> {
    let mut rest: &[u8] = packed;
    let mut found = None;
    while let Some(lengths) = rest.field::<Lengths>()
        && let Some(key) = rest.split_off(..lengths.key as usize)
        && let Some(value) = rest.split_off(..lengths.value as usize)
    {
        if key == wanted {
            found = Some(value);
        }
    }
    found.map(|value| packed.slice_ref(value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;

    fn put(key: &'static str, value: &'static str) -> Change {
        Change::Put {
            key: key.into(),
            value: value.into(),
        }
    }

    #[test]
    fn the_last_value_of_a_key_counts() {
        let deleted = Change::Delete { key: "x".into() };
        let packed = pack(&[put("a", "1"), deleted.clone(), put("", ""), put("a", "2")]).unwrap();
        assert_eq!(find(&packed, b"a").unwrap(), "2");
        assert_eq!(find(&packed, b"").unwrap(), "");
        assert_eq!(find(&packed, b"x"), None);
        assert_eq!(pack(&[deleted]), None);
    }

    #[test]
    fn packed_values_keep_their_bytes() {
        let packed = pack(&[put("a", "first"), put("key", "second")]).unwrap();
        golden::check("state-packed", &Bytes::from("second"), &packed, |packed| {
            find(&Bytes::copy_from_slice(packed), b"key")
        });
    }
}
