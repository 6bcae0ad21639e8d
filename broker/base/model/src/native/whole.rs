//! Stores the sequence of an idempotent publish whose records have keys and headers of their own.

use bytes::{Bytes, BytesMut};

use super::NativeProducer;
use super::digest::Digest;
use super::encode::low_31_bits;
use crate::batch::varint::RecordFields as _;
use crate::batch::{
    BatchBuilder, BatchOptions, BatchRefused, BuildRefused, ProducerStamp, Records,
};
use crate::codec::encode_array;

/// Key of the header that precedes the user's headers.
const HEADER_WHOLE: &[u8] = b"##";

/// Copies a verified batch's records into an internal batch that names their producer.
///
/// # Errors
/// When the batch would exceed a limit, or the producer's id is out of range.
pub fn sequence_records(records: Records, sent: NativeProducer) -> Result<BytesMut, BuildRefused> {
    let mut batch = BatchBuilder::new(BatchOptions {
        internal: true,
        timestamp_type: records.header().timestamp_type(),
        producer: Some(ProducerStamp {
            id: sent.producer,
            epoch: 0,
            base_sequence: low_31_bits(sent.sequence),
        }),
        ..BatchOptions::default()
    });
    let sequence: [u8; 8] = encode_array(&sent.sequence);
    let mut sequence = Some(sequence.as_slice());
    for record in records.flatten() {
        let own: Vec<_> = record.headers.iter().collect();
        let mut headers = vec![(HEADER_WHOLE, sequence.take())];
        headers.extend(own.iter().map(|(name, value)| (&**name, value.as_deref())));
        let key = record.key.as_deref();
        let value = record.value.as_deref();
        batch.push(record.timestamp_ms, key, value, &headers)?;
    }
    batch.finish()
}

/// Hashes the keys, values and user headers of a batch. The result is the same before and after [`sequence_records`],
/// and must be the same in every version.
///
/// # Errors
/// When the batch cannot be read to its end.
pub fn digest_whole_records(batch: &Bytes) -> Result<u64, BatchRefused> {
    let mut digest = Digest::new();
    for record in Records::new(batch)? {
        let record = record?;
        digest.push(&encode_array::<8>(&(record.headers.len() as u64)));
        let headers = record
            .headers
            .iter()
            .flat_map(|(name, value)| [Some(name), value]);
        for field in [record.key.clone(), record.value.clone()]
            .into_iter()
            .chain(headers)
        {
            digest.push(&[u8::from(field.is_some())]);
            digest.push(field.as_deref().unwrap_or_default());
        }
    }
    Ok(digest.finish())
}

/// Splits the encoded headers of a record in an internal batch into the value of "##" and the user's headers. `None` if
/// they do not begin with "##".
pub(crate) fn split_whole(headers: &[u8]) -> Option<(Option<&[u8]>, &[u8])> {
    let mut fields = headers;
    fields
        .nullable()
        .ok()?
        .filter(|name| *name == HEADER_WHOLE)?;
    let sequence = fields.nullable().ok()?;
    Some((sequence, fields))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::forms::{Commit, shown};
    use crate::{ProducerId, internal_headers};

    const SENT: NativeProducer = NativeProducer {
        producer: ProducerId(7),
        sequence: 1 << 40,
    };

    /// A batch whose user headers have the names of internal ones.
    fn published(value: &[u8]) -> Bytes {
        let headers = ["@", "#", "##", "pk", "s"].map(|name| (name.as_bytes(), Some(value)));
        let mut batch = BatchBuilder::new(BatchOptions::default());
        batch.push(5, Some(b"a"), Some(b"1"), &headers).unwrap();
        batch.push(9, None, None, &[]).unwrap();
        batch.push(7, Some(b"b"), Some(b""), &headers).unwrap();
        batch.finish().unwrap().freeze()
    }

    fn stored(batch: &Bytes) -> Bytes {
        sequence_records(Records::new(batch).unwrap(), SENT)
            .unwrap()
            .freeze()
    }

    fn records(batch: &Bytes) -> Vec<crate::Record> {
        Records::new(batch).unwrap().map(Result::unwrap).collect()
    }

    #[test]
    fn readers_see_the_records_as_they_were_published() {
        let batch = published(b"v");
        let stored = stored(&batch);
        assert_eq!(records(&stored), records(&batch));
        assert_eq!(records(&shown(&stored).unwrap()), records(&batch));
        assert_eq!(Commit::read(&records(&stored)[0]), Ok(None));
    }

    #[test]
    fn recovery_finds_the_sequence_and_the_digest() {
        let stored = stored(&published(b"v"));
        let found = internal_headers(&stored).unwrap();
        assert_eq!((found.sequence, found.publisher), (Some(SENT), None));
        let digest = digest_whole_records(&stored);
        assert_eq!(digest, digest_whole_records(&published(b"v")));
        assert_ne!(digest, digest_whole_records(&published(b"w")));
    }

    #[test]
    fn compaction_never_takes_a_users_header_for_the_publisher() {
        let batch = published(b"v");
        let thinned = crate::batch::thin(&stored(&batch), &[false, false, true]);
        let thinned = thinned.unwrap().unwrap().freeze();
        assert!(internal_headers(&thinned).unwrap().is_empty());
        assert_eq!(records(&thinned), records(&batch)[2..]);
    }
}
