//! Encodes Kafka's zigzag varints, and reads the fields of a record.

use bytes::BytesMut;

use super::BadRecord;
use crate::codec::Cursor as _;

/// The maximum encoded size of a 64-bit varint.
pub(crate) const VARINT_BYTES_MAX: usize = 10;

/// The encoded size of `value`, which is the same for 32-bit and 64-bit numbers.
#[inline]
pub(crate) fn varint_len(value: i64) -> usize {
    match zigzag(value) {
        ..0x80 => 1,
        large => (64 - large.leading_zeros() as usize).div_ceil(7),
    }
}

/// Appends `value`.
#[inline]
pub(crate) fn put_varint(out: &mut BytesMut, value: i64) {
    let mut rest = zigzag(value);
    while rest >= 0x80 {
        out.extend_from_slice(&[(rest as u8) | 0x80]);
        rest >>= 7;
    }
    out.extend_from_slice(&[rest as u8]);
}

/// Converts a slice's length to the signed type that the record format uses. It always fits, because nothing in a batch
/// reaches 2 GiB.
pub(crate) fn length(bytes: &[u8]) -> i64 {
    bytes.len() as i64
}

fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)) as u64
}

fn unzigzag(raw: u64) -> i64 {
    ((raw >> 1) as i64) ^ -((raw & 1) as i64)
}

/// Takes a record's fields off the front of a slice. Byte strings borrow from the slice.
pub(crate) trait RecordFields<'a> {
    fn byte(&mut self) -> Result<u8, BadRecord>;

    fn slice(&mut self, bytes: usize) -> Result<&'a [u8], BadRecord>;

    fn varlong(&mut self) -> Result<i64, BadRecord>;

    fn varint(&mut self) -> Result<i32, BadRecord>;

    /// Reads a length-prefixed byte string. A length of -1 means null.
    fn nullable(&mut self) -> Result<Option<&'a [u8]>, BadRecord>;
}

impl<'a> RecordFields<'a> for &'a [u8] {
    fn byte(&mut self) -> Result<u8, BadRecord> {
        self.field().ok_or(BadRecord::Cut)
    }

    fn slice(&mut self, bytes: usize) -> Result<&'a [u8], BadRecord> {
        self.split_off(..bytes).ok_or(BadRecord::Cut)
    }

    fn varlong(&mut self) -> Result<i64, BadRecord> {
        let mut raw = 0_u64;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            let part = u64::from(byte & 0x7f);
            // Nine bytes supply 63 bits, so the tenth may add only one more.
            if shift == 63 && part > 1 {
                return Err(BadRecord::Number);
            }
            raw |= part << shift;
            if byte < 0x80 {
                return Ok(unzigzag(raw));
            }
        }
        Err(BadRecord::Number)
    }

    fn varint(&mut self) -> Result<i32, BadRecord> {
        let mut raw = 0_u32;
        for shift in (0..32).step_by(7) {
            let byte = self.byte()?;
            let part = u32::from(byte & 0x7f);
            // Four bytes supply 28 bits, so the fifth may add only four more.
            if shift == 28 && part > 0x0f {
                return Err(BadRecord::Number);
            }
            raw |= part << shift;
            if byte < 0x80 {
                return Ok(((raw >> 1) as i32) ^ -((raw & 1) as i32));
            }
        }
        Err(BadRecord::Number)
    }

    fn nullable(&mut self) -> Result<Option<&'a [u8]>, BadRecord> {
        match self.varint()? {
            -1 => Ok(None),
            length => {
                let bytes = usize::try_from(length).map_err(|_| BadRecord::Negative { length })?;
                self.slice(bytes).map(Some)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn encoded(value: i64) -> Vec<u8> {
        let mut out = BytesMut::new();
        put_varint(&mut out, value);
        out.to_vec()
    }

    #[test]
    fn varints_match_the_known_zigzag_encodings() {
        for (value, bytes) in [
            (0, vec![0]),
            (-1, vec![1]),
            (1, vec![2]),
            (63, vec![0x7e]),
            (-64, vec![0x7f]),
            (64, vec![0x80, 1]),
            (i64::from(i32::MAX), vec![0xfe, 0xff, 0xff, 0xff, 0x0f]),
            (i64::from(i32::MIN), vec![0xff, 0xff, 0xff, 0xff, 0x0f]),
            (
                i64::MAX,
                vec![0xfe, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1],
            ),
            (
                i64::MIN,
                vec![0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1],
            ),
        ] {
            assert_eq!(encoded(value), bytes, "{value}");
            assert_eq!(varint_len(value), bytes.len(), "{value}");
        }
    }

    #[test]
    fn numbers_that_do_not_end_or_do_not_fit_are_refused() {
        let endless = [0xff; 16];
        assert_eq!(endless.as_slice().varint(), Err(BadRecord::Number));
        assert_eq!(endless.as_slice().varlong(), Err(BadRecord::Number));
        let wide = [0xff, 0xff, 0xff, 0xff, 0x1f];
        assert_eq!(wide.as_slice().varint(), Err(BadRecord::Number));
        assert_eq!([0x80_u8].as_slice().varint(), Err(BadRecord::Cut));
        assert_eq!(b"".as_slice().varlong(), Err(BadRecord::Cut));
    }

    #[test]
    fn a_length_beyond_the_input_is_refused() {
        let mut claims = encoded(i64::from(i32::MAX));
        claims.push(7);
        assert_eq!(claims.as_slice().nullable(), Err(BadRecord::Cut));
        assert_eq!(
            encoded(-2).as_slice().nullable(),
            Err(BadRecord::Negative { length: -2 })
        );
        assert_eq!(encoded(-1).as_slice().nullable(), Ok(None));
    }

    proptest! {
        #[test]
        fn every_i64_round_trips(value: i64) {
            let bytes = encoded(value);
            prop_assert_eq!(bytes.len(), varint_len(value));
            prop_assert!(bytes.len() <= VARINT_BYTES_MAX);
            let mut cursor = bytes.as_slice();
            prop_assert_eq!(cursor.varlong(), Ok(value));
            prop_assert!(cursor.is_empty());
        }

        #[test]
        fn every_i32_round_trips(value: i32) {
            let bytes = encoded(i64::from(value));
            prop_assert_eq!(bytes.as_slice().varint(), Ok(value));
        }
    }
}
