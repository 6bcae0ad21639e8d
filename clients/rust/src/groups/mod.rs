//! Consumer groups, which deliver records to workers and track how each one is settled.
//!
//! [`Group`] has the low-level calls, shard by shard. [`Worker`] runs jobs: it claims records on demand and renews the
//! claims. [`JobRunner`] calls handlers for the jobs of several workers. [`Consumer`] is for quick work in bulk: it
//! prefetches and settles in batches.

mod active;
mod assignment;
mod consumer;
mod contention;
mod counts;
mod delivery;
mod emptying;
mod failure;
mod job;
mod letter_search;
mod membership;
mod operate;
mod poller;
mod priority;
mod retry;
mod run;
mod runner;
mod seek_plan;
mod settings;
mod settle;
mod sources;
mod supervisor;
mod time_limit;
mod types;
mod warnings;
mod worker;

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use felix_wire::extension::requests::{
    self as wire, Asks, FinishedJob, GroupAck, GroupDeadLetters, GroupDelete, GroupDescribe,
    GroupDiscard, GroupExtend, GroupList, GroupNack, GroupPoll, GroupRedrive, GroupSeek,
    GroupSetAside, List, QueueFinish, Text,
};
use felix_wire::message;
use felix_wire::publish::Names;
use tokio::time::Instant;

pub(crate) use self::active::ActiveJobs;
pub use self::active::{ActiveJob, JobSlot};
pub use self::consumer::{Consumer, ConsumerOptions};
pub use self::counts::{DayOfJobs, JobCounts};
pub use self::delivery::{Delivery, Settled};
pub use self::failure::{FailedAttempt, JobFailed, JobFate};
pub use self::job::Job;
pub(crate) use self::job::JobResult;
pub use self::letter_search::{FoundLetter, LetterCursor, LetterPage, LetterSearch, SkippedShard};
pub use self::membership::GroupMember;
pub use self::operate::{BadJobAddress, JobAddress, JobPage, JobStatus};
pub use self::retry::AfterFailure;
pub(crate) use self::run::terminated;
pub(crate) use self::runner::AckedBy;
pub use self::runner::JobRunner;
pub use self::seek_plan::SeekPlan;
pub use self::types::{
    Claim, DeadLetter, GroupRecord, GroupStanding, LettersMoved, Origin, PollOptions, Position,
    Unsettled,
};
pub use self::worker::{KeyOrder, Worker, WorkerOptions};
use crate::calls::{CallOptions, Repeat, millis_u32};
use crate::client::Client;
use crate::error::CallFailed;
use crate::keyed::{headers, unsendable};
use crate::subscribe::Start;

/// A consumer group on a stream in the client's namespace. Cheap to make and to clone.
#[derive(Clone, Debug)]
pub struct Group {
    client: Client,
    names: Names,
    name: Text,
    /// If set, this handle settles claims only while the stream has this incarnation id. A stream gets a new
    /// incarnation when it is deleted and created again.
    incarnation: Option<u64>,
    /// When the worker that owns this handle joined. Its polls are refused if the group is deleted later.
    joined: Option<Instant>,
}

impl Client {
    /// Returns a handle for a group. The first poll creates the group at the oldest record, unless
    /// [`create`](Group::create) was called before.
    ///
    /// # Errors
    /// When the stream name is invalid.
    pub fn group(&self, stream: &str, group: &str) -> Result<Group, CallFailed> {
        Ok(Group {
            client: self.clone(),
            names: self.named(stream)?,
            name: group.into(),
            incarnation: None,
            joined: None,
        })
    }

    /// Lists the groups on one shard of a stream, ordered by name. Needs a broker with the `requests` extension.
    pub async fn groups(
        &self,
        stream: &str,
        shard: u32,
    ) -> Result<Vec<(String, GroupStanding)>, CallFailed> {
        let names = self.named(stream)?;
        let mut groups: Vec<(String, GroupStanding)> = Vec::new();
        loop {
            let last = groups.last();
            let request = GroupList {
                shard,
                limit: 0,
                after: last.map(|(name, _)| Text::from(name.as_str())),
            };
            let listed = self
                .inner
                .ask(&names, request, CallOptions::new(Repeat::Always))
                .await?;
            let before = groups.len();
            let found = listed.groups.iter();
            groups.extend(found.map(|found| (found.group.to_string(), found.standing.into())));
            if !listed.more || groups.len() == before {
                return Ok(groups);
            }
        }
    }
}

impl Group {
    /// The group's name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.name.as_str()
    }

    pub(crate) fn wire_name(&self) -> Text {
        self.name.clone()
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    pub(crate) fn names(&self) -> &Names {
        &self.names
    }

    /// Returns a handle that is tied to the stream that `origin` came from. If that stream has since been deleted and
    /// created again, the broker refuses to settle the handle's claims, with the code `stale_claim`. [`Job`] and
    /// [`Delivery`] use a pinned handle automatically.
    #[must_use]
    pub fn pinned(&self, origin: Origin) -> Self {
        Self {
            incarnation: origin.known_incarnation(),
            ..self.clone()
        }
    }

    /// The value of [`Origin::group`] in this group's records.
    pub(crate) fn fingerprint(&self) -> u32 {
        let mut hasher = DefaultHasher::new();
        (self.names.raw(), &self.name).hash(&mut hasher);
        hasher.finish() as u32
    }

    /// The number of shards in the group's stream.
    pub async fn shards(&self) -> Result<u32, CallFailed> {
        Ok(self.client.stream_shards(self.names.stream()).await?.shards)
    }

    /// Claims records of a shard. The result is empty if none arrive within the wait. If an answer is lost, the poll is
    /// retried, and the records in that answer are redelivered when their claims lapse.
    pub async fn poll(
        &self,
        shard: u32,
        options: &PollOptions,
    ) -> Result<Vec<GroupRecord>, CallFailed> {
        let request = GroupPoll {
            shard,
            group: self.name.clone(),
            max_records: options.max_records,
            max_bytes: 0,
            wait_ms: millis_u32(options.wait),
            visibility_ms: millis_u32(options.visibility),
            consumer: options.consumer.as_deref().map(Text::from),
            reclaim: options.reclaim,
            worker_age_ms: self.worker_age_ms(),
        };
        let how = CallOptions {
            patience: options.wait,
            ..CallOptions::new(Repeat::Always)
        };
        let polled = self
            .ask_either(request, how, |it| it.worker_age_ms.take().is_some())
            .await?;
        Ok(records(self, shard, &polled))
    }

    /// Acknowledges records durably. Returns the claims that are no longer valid.
    ///
    /// # Errors
    /// [`CallFailed`]. Some of the records may have been acknowledged despite the error.
    pub async fn ack(
        &self,
        shard: u32,
        claims: &[Claim],
        consumer: Option<&str>,
    ) -> Result<Vec<Unsettled>, CallFailed> {
        let request = GroupAck {
            shard,
            group: self.name.clone(),
            claims: claim_list(claims)?,
            consumer: consumer.map(Text::from),
            incarnation: self.incarnation,
        };
        Ok(unsettled(&self.ask(request).await?.unsettled))
    }

    /// Like [`Self::ack`], but also stores the jobs' results.
    async fn finish(
        &self,
        shard: u32,
        jobs: Vec<FinishedJob>,
        keep_ms: Option<u64>,
        consumer: &str,
    ) -> Result<Vec<Unsettled>, CallFailed> {
        let request = QueueFinish {
            shard,
            group: self.name.clone(),
            consumer: consumer.into(),
            jobs: List::build(jobs).map_err(unsendable)?,
            keep_ms,
            incarnation: self.incarnation,
        };
        let (inner, how) = (&self.client.inner, CallOptions::new(Repeat::Always));
        let finished = inner.ask_leader(None, &self.names, shard, request, how);
        Ok(unsettled(&finished.await?.unsettled))
    }

    /// Returns records for redelivery after a delay.
    pub async fn nack(
        &self,
        shard: u32,
        claims: &[Claim],
        delay: Duration,
        consumer: Option<&str>,
    ) -> Result<Vec<Unsettled>, CallFailed> {
        let request = GroupNack {
            shard,
            group: self.name.clone(),
            delay_ms: millis(delay),
            claims: claim_list(claims)?,
            consumer: consumer.map(Text::from),
            incarnation: self.incarnation,
        };
        Ok(unsettled(&self.ask(request).await?.unsettled))
    }

    /// Extends claims to `visibility` from now. Returns the granted duration and the claims that are no longer valid.
    pub async fn extend(
        &self,
        shard: u32,
        claims: &[Claim],
        visibility: Duration,
        consumer: Option<&str>,
    ) -> Result<(Duration, Vec<Unsettled>), CallFailed> {
        let request = GroupExtend {
            shard,
            group: self.name.clone(),
            extend_ms: millis(visibility),
            claims: claim_list(claims)?,
            consumer: consumer.map(Text::from),
            incarnation: self.incarnation,
        };
        let extended = self.ask(request).await?;
        let granted = Duration::from_millis(extended.visible_ms);
        Ok((granted, unsettled(&extended.unsettled)))
    }

    /// Turns records into dead letters. If the request is retried after a lost answer, a record that is already
    /// finished is assumed to have been dead-lettered by the first attempt.
    pub async fn set_aside(
        &self,
        shard: u32,
        claims: &[Claim],
        reason: &str,
        consumer: Option<&str>,
    ) -> Result<Vec<Unsettled>, CallFailed> {
        let request = GroupSetAside {
            shard,
            group: self.name.clone(),
            reason: reason.into(),
            claims: claim_list(claims)?,
            consumer: consumer.map(Text::from),
            incarnation: self.incarnation,
        };
        let settled = self.ask_with(request, Repeat::Conditional).await?;
        Ok(unsettled(&settled.unsettled))
    }

    /// Lists up to `most` dead letters of a shard after the offset `after`, in ascending order. Keys, headers and
    /// values need a broker with the `requests` extension.
    pub async fn dead_letters(
        &self,
        shard: u32,
        after: Option<u64>,
        most: usize,
    ) -> Result<Vec<DeadLetter>, CallFailed> {
        let mut letters: Vec<DeadLetter> = Vec::new();
        while letters.len() < most {
            let request = GroupDeadLetters {
                shard,
                group: self.name.clone(),
                limit: u32::try_from(most - letters.len()).unwrap_or(u32::MAX),
                after: letters.last().map(|letter| letter.offset).or(after),
                want_values: true,
            };
            let page = self.ask(request).await?;
            let before = letters.len();
            let found = page.letters.iter().take(most - before);
            letters.extend(found.map(DeadLetter::from));
            if !page.more || letters.len() == before {
                break;
            }
        }
        Ok(letters)
    }

    /// Queues the dead letters at `offsets` for redelivery, or all dead letters for `None`.
    ///
    /// # Errors
    /// [`CallFailed`]. Without `offsets`, [`Unanswered`](CallFailed::Unanswered) means that the dead letters may have
    /// been queued. The call is not retried, because a retry would also queue any newer dead letters.
    pub async fn redrive(
        &self,
        shard: u32,
        offsets: Option<&[u64]>,
    ) -> Result<LettersMoved, CallFailed> {
        let request = GroupRedrive {
            shard,
            group: self.name.clone(),
            offsets: offset_list(offsets)?,
        };
        Ok(self.ask_with(request, repeat_move(offsets)).await?.into())
    }

    /// Deletes the dead letters at `offsets`, or all dead letters for `None`.
    pub async fn discard(
        &self,
        shard: u32,
        offsets: Option<&[u64]>,
    ) -> Result<LettersMoved, CallFailed> {
        let request = GroupDiscard {
            shard,
            group: self.name.clone(),
            offsets: offset_list(offsets)?,
        };
        Ok(self.ask_with(request, repeat_move(offsets)).await?.into())
    }

    /// Moves the group's position on a shard, and cancels its claims.
    ///
    /// # Errors
    /// [`CallFailed`]. [`Unanswered`](CallFailed::Unanswered) means that the group may have moved. The call is not
    /// retried, because a retry would undo any progress that the group has made since.
    pub async fn seek(&self, shard: u32, to: Start) -> Result<Position, CallFailed> {
        self.position(shard, to, false).await
    }

    /// Creates the group on a shard, starting at `at`. An existing group keeps its position.
    pub async fn create(&self, shard: u32, at: Start) -> Result<Position, CallFailed> {
        self.position(shard, at, true).await
    }

    async fn position(&self, shard: u32, to: Start, if_new: bool) -> Result<Position, CallFailed> {
        let request = GroupSeek {
            shard,
            group: self.name.clone(),
            start: self.start(shard, to).await?,
            if_new,
        };
        let repeat = if if_new {
            Repeat::Always
        } else {
            Repeat::Unapplied
        };
        let sought = self.ask_with(request, repeat).await?;
        let offset = sought.offset;
        let moved = sought.moved;
        Ok(Position { offset, moved })
    }

    async fn start(&self, shard: u32, to: Start) -> Result<message::Start, CallFailed> {
        Ok(match to {
            Start::Latest => message::Start::Latest,
            Start::Earliest => message::Start::Earliest,
            Start::Offset(offset) => message::Start::Offset(offset),
            // Subscribe at the position, so that the broker checks that it is still valid.
            Start::Position(position) => {
                let checked = match self
                    .client
                    .subscribe(self.names.stream())
                    .shard(shard)
                    .from(to)
                    .await
                {
                    Ok(subscription) => subscription.position(),
                    Err(crate::ReadFailed::Call(failed)) => return Err(failed),
                    Err(_) => None,
                };
                message::Start::Offset(checked.unwrap_or(position.offset))
            }
            Start::Time(time) => {
                let found = self
                    .client
                    .offset_for_time(self.names.stream(), shard, time);
                // If no record is that recent, start at the end of the log.
                found
                    .await?
                    .map_or(message::Start::Latest, message::Start::Offset)
            }
        })
    }

    /// The group's position and backlog on a shard.
    pub async fn describe(&self, shard: u32) -> Result<GroupStanding, CallFailed> {
        let group = self.name.clone();
        let described = self.ask(GroupDescribe { shard, group }).await?;
        Ok(described.standing.into())
    }

    /// Deletes the group's position, claims and dead letters on a shard. Returns `false` if the group did not exist.
    ///
    /// # Errors
    /// [`CallFailed`]. The reason is `group_in_use` while the group has workers or consumers, and `share_group_in_use`
    /// while it has Kafka share consumers. [`Unanswered`](CallFailed::Unanswered) means that the group may have been
    /// deleted. The call is not retried, because that could delete a group that was created since.
    pub async fn delete(&self, shard: u32) -> Result<bool, CallFailed> {
        self.delete_shard(shard, false).await
    }

    /// Like [`delete`](Self::delete), but also while the group has workers or consumers. They then fail with the reason
    /// `group_deleted`.
    pub async fn force_delete(&self, shard: u32) -> Result<bool, CallFailed> {
        self.delete_shard(shard, true).await
    }

    async fn delete_shard(&self, shard: u32, force: bool) -> Result<bool, CallFailed> {
        let group = self.name.clone();
        let request = GroupDelete {
            shard,
            group,
            force,
        };
        let how = CallOptions::new(Repeat::Unapplied);
        let deleted = self.ask_either(request, how, |it| std::mem::take(&mut it.force));
        Ok(deleted.await?.existed)
    }

    fn worker_age_ms(&self) -> Option<u64> {
        self.joined.map(|joined| millis(joined.elapsed()))
    }

    /// Sends a call with a flag that an older broker refuses as malformed, and in that case again without it.
    /// `take_flag` removes the flag, and returns whether it was set.
    async fn ask_either<A: Asks + Clone>(
        &self,
        mut request: A,
        how: CallOptions,
        take_flag: fn(&mut A) -> bool,
    ) -> Result<A::Reply, CallFailed> {
        loop {
            match self
                .client
                .inner
                .ask(&self.names, request.clone(), how)
                .await
            {
                Err(CallFailed::Refused(refused))
                    if refused.reason.as_deref() == Some("malformed")
                        && take_flag(&mut request) => {}
                answer => return answer,
            }
        }
    }

    /// Sends a call that is safe to retry. Settling a record twice changes nothing.
    async fn ask<A: Asks>(&self, request: A) -> Result<A::Reply, CallFailed> {
        self.ask_with(request, Repeat::Always).await
    }

    async fn ask_with<A: Asks>(&self, request: A, repeat: Repeat) -> Result<A::Reply, CallFailed> {
        let inner = &self.client.inner;
        inner
            .ask(&self.names, request, CallOptions::new(repeat))
            .await
    }
}

/// Chooses the retry rule for redriving or discarding dead letters. With listed offsets, a retry is safe. Without them,
/// a retry could also affect newer dead letters.
fn repeat_move(offsets: Option<&[u64]>) -> Repeat {
    match offsets {
        Some(_) => Repeat::Always,
        None => Repeat::Unapplied,
    }
}

fn records(group: &Group, shard: u32, polled: &wire::GroupPolled) -> Vec<GroupRecord> {
    let origin = Origin {
        group: group.fingerprint(),
        incarnation: polled.incarnation.unwrap_or(0),
    };
    polled
        .records
        .iter()
        .map(|record| GroupRecord {
            shard,
            offset: record.offset,
            attempts: record.attempts,
            skipped_before: record.skipped_before,
            timestamp_ms: record.timestamp_ms,
            key: record.key,
            headers: headers(&record.headers),
            value: record.value,
            origin,
        })
        .collect()
}

fn claim_list(claims: &[Claim]) -> Result<List<wire::Claim>, CallFailed> {
    let claims = claims.iter().map(|claim| wire::Claim {
        offset: claim.offset,
        attempts: claim.attempts,
    });
    List::build(claims).map_err(unsendable)
}

fn offset_list(offsets: Option<&[u64]>) -> Result<Option<List<u64>>, CallFailed> {
    let list = offsets.map(|offsets| List::build(offsets.iter().copied()));
    list.transpose().map_err(unsendable)
}

pub(crate) fn unsettled(list: &List<wire::Unsettled>) -> Vec<Unsettled> {
    list.iter()
        .map(|unsettled| Unsettled {
            claim: Claim {
                offset: unsettled.offset,
                attempts: unsettled.attempts,
            },
            code: felix_wire::NamedCode::from_number(unsettled.code)
                .name()
                .to_owned(),
        })
        .collect()
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
