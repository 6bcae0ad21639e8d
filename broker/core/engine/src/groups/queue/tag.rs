//! Encodes what a job's record says about the job.
//!
//! A job's record has the form of a scheduled record. Its header `s` holds a tag in place of the schedule's id:
//!
//! ```text
//! 0xff, id or nothing, owner, expiry ms or 0, and if a client may repeat the add: sender, request, index
//! ```

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use felix_model::batch::BuildRefused;
use felix_model::forms::{schedule_id, schedule_record};
use felix_model::{BatchBuilder, BatchOptions, Record, TimeMs};

use super::senders::Stamp;
use super::{JobId, NewJob};
use crate::groups::log::{Fields, Writer};
use crate::groups::schedule::RUN_HEADER;

/// No schedule's id and no principal begins with this byte, because they are text.
const FIRST_BYTE: &[u8] = &[0xff];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::groups) struct JobTag {
    pub(in crate::groups) id: Option<JobId>,
    pub(in crate::groups) owner: Arc<str>,
    pub(in crate::groups) expires: Option<TimeMs>,
    pub(in crate::groups) stamp: Option<Stamp>,
}

impl JobTag {
    /// The tag of a record that was added as a job.
    pub(in crate::groups) fn of(record: &Record) -> Option<Self> {
        let header = schedule_id(record).ok()??;
        let mut fields = Fields(header.slice_ref(header.strip_prefix(FIRST_BYTE)?));
        Some(Self {
            id: JobId::new(&fields.bytes()?).ok(),
            owner: fields.text()?,
            expires: Some(TimeMs(fields.number()?)).filter(|at| *at > TimeMs::ZERO),
            stamp: match fields.is_empty() {
                true => None,
                false => Some(Stamp {
                    sender: fields.number()?,
                    request: fields.number()?,
                    index: fields.number()?,
                }),
            },
        })
    }

    /// Like [`Self::of`] for a record of the stream, where a schedule that ran once is a job too.
    pub(in crate::groups) fn in_stream(record: &Record) -> Option<Self> {
        Self::of(record).or_else(|| {
            let id = JobId::new(&schedule_id(record).ok()??).ok()?;
            let (last, _) = record.internal.iter().last()?;
            (last != RUN_HEADER).then(|| Self::named(id))
        })
    }

    pub(in crate::groups) fn named(id: JobId) -> Self {
        Self {
            id: Some(id),
            ..Self::default()
        }
    }

    pub(super) fn new(job: &NewJob, owner: &Arc<str>, stamp: Option<Stamp>) -> Self {
        Self {
            id: job.id.clone(),
            owner: Arc::clone(owner),
            expires: job.expires,
            stamp,
        }
    }

    pub(in crate::groups) fn encode(&self) -> Bytes {
        let mut out = Writer(BytesMut::from(FIRST_BYTE));
        out.bytes(self.id.as_ref().map_or(&[], JobId::as_bytes));
        out.bytes(self.owner.as_bytes());
        out.number(self.expires.unwrap_or_default().0);
        if let Some(stamp) = self.stamp {
            for number in [stamp.sender, stamp.request, stamp.index] {
                out.number(number);
            }
        }
        out.0.freeze()
    }
}

/// Builds one batch with the records of these jobs.
pub(super) fn batch_of<'a>(
    jobs: impl IntoIterator<Item = (&'a NewJob, &'a JobTag)>,
    now: TimeMs,
) -> Result<BytesMut, BuildRefused> {
    let mut builder = BatchBuilder::new(BatchOptions {
        internal: true,
        ..BatchOptions::default()
    });
    let time = i64::try_from(now.0).unwrap_or(i64::MAX);
    for (job, tag) in jobs {
        let headers = job.headers.iter();
        let headers: Vec<_> = headers.map(|(name, it)| (&**name, it.as_deref())).collect();
        let record = (job.key.as_deref(), Some(&*job.value));
        schedule_record(&mut builder, time, &tag.encode(), record, &headers)?;
    }
    builder.finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;
    use crate::groups::log::decode_single;

    #[test]
    fn a_tag_keeps_its_encoding() {
        let tag = JobTag {
            owner: "ann".into(),
            expires: Some(TimeMs(1_000)),
            stamp: Some(Stamp {
                sender: u64::MAX,
                request: 3,
                index: 2,
            }),
            ..JobTag::named(JobId::new(b"id").unwrap())
        };
        golden::check("job-tag", &tag, &tag.encode(), |bytes| {
            let mut builder = BatchBuilder::new(BatchOptions {
                internal: true,
                ..BatchOptions::default()
            });
            schedule_record(&mut builder, 0, bytes, (None, None), &[]).ok()?;
            JobTag::of(&decode_single(&builder.finish().ok()?.freeze())?)
        });
    }
}
