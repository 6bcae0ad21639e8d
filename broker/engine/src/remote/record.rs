//! Writes and reads the control record that names a log's manifest.
//!
//! ```text
//! version u16 (0) | the manifest's name | start u64 | end u64 | bytes u64                        (big-endian)
//! ```

use bytes::{Buf, BufMut, Bytes, BytesMut};
use felix_model::batch::{BuildRefused, control_batch};
use felix_model::{Offset, Records, TimeMs};

use super::codec::{put_name, read_name, read_offset};
use super::name::{ObjectKind, ObjectName};

/// The control record's type, far above those that Kafka uses.
pub const REMOTE_RECORD: u8 = 102;

/// Ends a round of uploads. The newest committed one decides which manifest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemoteRecord {
    /// The manifest's name.
    pub manifest: ObjectName,
    /// The log's start when the round began.
    pub start: Offset,
    /// The uploaded end. Local retention never passes it.
    pub end: Offset,
    /// The size of the listed pieces, for reports. It may include expired pieces of a section.
    pub bytes: u64,
}

impl RemoteRecord {
    /// Encodes the record as a control batch.
    ///
    /// # Errors
    /// The batch builder refused the record.
    pub fn encode(&self, now: TimeMs) -> Result<BytesMut, BuildRefused> {
        control_batch(REMOTE_RECORD.into(), now.0.cast_signed(), &self.value())
    }

    /// Parses a control batch. Returns `None` for any other batch.
    #[must_use]
    pub fn parse(batch: &Bytes) -> Option<Self> {
        let records = Records::new(batch).ok();
        let mut records = records.filter(|records| records.header().is_control())?;
        let record = records.next()?.ok()?;
        if record.key.as_deref() != Some(&[0, 0, 0, REMOTE_RECORD][..]) {
            return None;
        }
        Self::from_value(&record.value?)
    }

    /// Encodes the control record's value alone.
    #[must_use]
    pub fn value(&self) -> Vec<u8> {
        let mut value = vec![0, 0];
        put_name(&self.manifest, &mut value);
        value.put_u64(self.start.0);
        value.put_u64(self.end.0);
        value.put_u64(self.bytes);
        value
    }

    /// Decodes what [`Self::value`] wrote.
    #[must_use]
    pub fn from_value(value: &[u8]) -> Option<Self> {
        let from = &mut value.strip_prefix(&[0, 0])?;
        Some(Self {
            manifest: read_name(from, ObjectKind::Manifest)?,
            start: read_offset(from)?,
            end: read_offset(from)?,
            bytes: from.try_get_u64().ok()?,
        })
    }
}
