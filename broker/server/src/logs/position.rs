//! Decides whether a reader's position is still part of a shard's log.
//!
//! A reader names the generation in which it last read. What it read is still there unless the log has a later
//! generation, or its end, below the reader's offset. This relies on readers being ended when the generation changes.

use std::hash::{BuildHasher, RandomState};

use felix_journal::{LogReader, ReadRefused};
use felix_model::{Generation, Incarnation, Offset};
use felix_wire::error::{Code, Failure, Retry};
use felix_wire::message::{LogId, LogReset, ResetCause};

use super::spec::OpenShard;

/// A random incarnation for a shard in memory, whose offsets start over whenever it is opened. It stays below 2^53,
/// so JavaScript reads it exactly.
pub(super) fn memory_incarnation() -> Incarnation {
    Incarnation(RandomState::new().hash_one(0) >> 11)
}

/// Checks an offset that was read from the log `known` against a shard whose log is `current`.
pub(crate) async fn check(
    actor: &impl OpenShard,
    current: LogId,
    (known, offset): (LogId, Offset),
) -> Result<Option<LogReset>, Failure> {
    let reset = |cause, at: Offset| LogReset {
        cause,
        offset: at.max(actor.marks().start).0,
    };
    if known.incarnation != current.incarnation {
        return Ok(Some(reset(ResetCause::Recreated, Offset::ZERO)));
    }
    // Someone replaced the log's files by older ones, so there is no telling how much of it the reader has seen.
    if known.generation > current.generation {
        return Ok(Some(reset(ResetCause::Truncated, Offset::ZERO)));
    }
    let Some(log) = actor.log().filter(|_| known != current) else {
        return Ok(None);
    };
    let search = move || cut_below(&log.reader(), Generation(known.generation), offset);
    let failed = |why: String| Failure::new(Code::Storage, why).with_retry(Retry::Retry);
    let cut = tokio::task::spawn_blocking(search)
        .await
        .map_err(|error| failed(error.to_string()))?;
    match cut {
        Ok(cut) => Ok(cut.map(|cut| reset(ResetCause::Truncated, cut))),
        Err(ReadRefused::Damaged(damage)) => Err(crate::errors::unreadable_at(damage.offset)),
        Err(error) => Err(failed(error.to_string())),
    }
}

/// Where the log was cut, if it lost any of what it held below `offset` in `generation`. Blocking.
pub(super) fn cut_below(
    log: &LogReader,
    generation: Generation,
    offset: Offset,
) -> Result<Option<Offset>, ReadRefused> {
    let (start, end) = (log.start(), offset.min(log.end()));
    // Nearly always nothing was lost, which the last record shows.
    let last = Offset(end.0.saturating_sub(1)).max(start);
    let is_intact = last >= log.cleaned_to() && log.generation_end(generation, last..end)? == end;
    let cut = if is_intact {
        end
    } else {
        log.generation_end(generation, start..end)?
    };
    Ok((cut < offset).then_some(cut))
}
