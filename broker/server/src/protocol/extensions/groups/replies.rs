//! Encodes the answers of consumer groups for the `requests` extension.

use std::sync::Arc;

use bytes::{BufMut as _, Bytes, BytesMut};
use felix_engine::groups::{
    DeadLetterView, Delivery, Description, GroupReply, Item, Outcome, ScheduleView, SettleRefused,
    owner_of,
};
use felix_meta::Catalogue;
use felix_model::forms::users_headers;
use felix_model::{Record, TimeMs};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::requests::{
    Claimed, DeadLetter, DeadLetters, GroupConfigured, GroupDeleted, GroupDescribed, GroupExtended,
    GroupFailed, GroupListed, GroupListing, GroupPolicy, GroupPolled, GroupSought, GroupStanding,
    GroupWaited, Header, LettersMoved, List, RecurringListed, RecurringListing, Reply,
    ScheduleCancelled, ScheduleOwnersListed, Scheduled, Settled, Text, Unsettled, Waiting,
};
use felix_wire::publish::PublishTooLong;

use super::jobs::{self, JobForm};
use crate::operations::schedule_owners::ScheduleOwners;
use crate::protocol::group_errors::{refused, unsettled};

/// The kind of reply that a call gets, with the request fields that the reply repeats.
pub(crate) enum Form {
    /// A poll's reply. It carries the stream's incarnation if the client supports that extension.
    Polled(Option<u64>, fn(GroupPolled) -> Reply),
    Settings {
        shards: u32,
        reply: fn(GroupConfigured) -> Reply,
    },
    Recurrences,
    Waited,
    Failed,
    Policy,
    PolicySet,
    Settled(Settles, Vec<Item>),
    Letters,
    Moved(Moves),
    Sought,
    Described,
    Deleted,
    Listed,
    Scheduled {
        id: Text,
        shard: u32,
        reply: fn(Scheduled) -> Reply,
    },
    Cancelled,
    /// A page of schedules. `next` is the shard in which the listing continues after this one, if any.
    Schedules {
        shard: u32,
        next: Option<u32>,
        catalogue: Arc<Catalogue>,
        owners: Box<ScheduleOwners>,
        reply: fn(ScheduleOwnersListed) -> Reply,
    },
    Job {
        shards: u32,
        form: JobForm,
    },
}

/// The kind of call that settled the claims.
#[derive(Clone, Copy)]
pub(crate) enum Settles {
    Ack,
    Nack,
    Release,
    Extend,
    SetAside,
    Finish,
}

/// The kind of call that moved the dead letters.
#[derive(Clone, Copy)]
pub(crate) enum Moves {
    Redrive,
    Discard,
}

/// Converts a group's answer to a reply of the given form.
pub(crate) fn reply(answer: GroupReply, form: Form) -> Result<Reply, Failure> {
    let too_long = |error: PublishTooLong| too_long(&error);
    Ok(match (answer, form) {
        (GroupReply::Refused(why), _) => return Err(refused(why)),
        (answer, Form::Job { shards, form }) => return jobs::reply(answer, form, shards),
        (GroupReply::Records(_), Form::Waited) => Reply::GroupWait(GroupWaited {}),
        (GroupReply::Policy(policy), Form::PolicySet) => {
            Reply::GroupPolicySet(GroupPolicy { policy })
        }
        (GroupReply::Policy(policy), _) => Reply::GroupPolicyGet(GroupPolicy { policy }),
        (GroupReply::Settled(results), Form::Failed) => failed(&results).map_err(unsettled)?,
        (GroupReply::Settings(settings), Form::Settings { shards, reply }) => {
            reply(GroupConfigured { shards, settings })
        }
        (GroupReply::Recurrences(all), _) => {
            let schedules = all.into_iter().map(|(id, recurrence)| RecurringListing {
                id: String::from_utf8_lossy(id.as_bytes()).into_owned().into(),
                recurrence,
            });
            let schedules = List::build(schedules).map_err(too_long)?;
            Reply::RecurringList(RecurringListed { schedules })
        }
        (GroupReply::Records(deliveries), Form::Polled(incarnation, reply)) => {
            reply(polled(deliveries, incarnation).map_err(too_long)?)
        }
        (GroupReply::Settled(results), Form::Settled(by, items)) => {
            return settled(&results, by, &items);
        }
        (GroupReply::Letters { letters, more }, _) => {
            let letters = List::build(letters.into_iter().map(letter)).map_err(too_long)?;
            Reply::GroupDeadLetters(DeadLetters { letters, more })
        }
        (GroupReply::Moved { count, missing, .. }, Form::Moved(by)) => {
            let missing = List::build(missing.into_iter().map(|offset| offset.0));
            let missing = missing.map_err(too_long)?;
            let moved = LettersMoved { count, missing };
            match by {
                Moves::Redrive => Reply::GroupRedrive(moved),
                Moves::Discard => Reply::GroupDiscard(moved),
            }
        }
        (GroupReply::Position { offset, moved }, _) => Reply::GroupSeek(GroupSought {
            offset: offset.0,
            moved,
        }),
        (GroupReply::Description(group), _) => Reply::GroupDescribe(GroupDescribed {
            standing: standing(&group),
        }),
        (GroupReply::Deleted { existed }, _) => Reply::GroupDelete(GroupDeleted { existed }),
        (GroupReply::Listed { groups, more }, _) => {
            let groups = List::build(groups.iter().map(|group| GroupListing {
                group: group.group.as_str().into(),
                standing: standing(group),
            }));
            let groups = groups.map_err(too_long)?;
            Reply::GroupList(GroupListed { groups, more })
        }
        (GroupReply::Scheduled { due, created }, Form::Scheduled { id, shard, reply }) => {
            reply(Scheduled {
                id,
                shard,
                due_ms: due.0,
                repeated: !created,
            })
        }
        (GroupReply::Cancelled { existed }, _) => {
            Reply::ScheduleCancel(ScheduleCancelled { existed })
        }
        (
            GroupReply::Schedules { schedules, more },
            Form::Schedules {
                shard,
                next,
                catalogue,
                owners: mut rights,
                reply,
            },
        ) => {
            let last = schedules.last().map(|view| (view.due, view.order));
            let owners = schedules
                .iter()
                .map(|view| view.record.as_ref().and_then(owner_of));
            let owners = List::build(owners.map(|it| Text::from(it.unwrap_or_default())))
                .map_err(too_long)?;
            let records = schedules.into_iter().map(|view| {
                let owner = view
                    .record
                    .as_ref()
                    .filter(|_| view.is_recurring)
                    .and_then(owner_of);
                let is_suspended = owner.is_some_and(|it| !rights.may_publish(&catalogue, &it));
                waiting(view, shard, is_suspended)
            });
            let records = List::build(records).map_err(too_long)?;
            let cursor = match (more, next) {
                (true, _) => Some(cursor(shard, last)),
                (false, Some(next)) => Some(cursor(next, None)),
                (false, None) => None,
            };
            reply(ScheduleOwnersListed {
                records,
                owners,
                cursor,
            })
        }
        (
            GroupReply::Records(_)
            | GroupReply::Settled(_)
            | GroupReply::Settings(_)
            | GroupReply::Moved { .. }
            | GroupReply::Scheduled { .. }
            | GroupReply::Schedules { .. }
            | GroupReply::Jobs { .. }
            | GroupReply::Counts(_)
            | GroupReply::Job(_)
            | GroupReply::Due(_)
            | GroupReply::SeekPlan(_)
            | GroupReply::Control(_),
            _,
        ) => return Err(mismatch()),
    })
}

pub(super) fn mismatch() -> Failure {
    let message = "the group's answer does not match the request";
    Failure::new(Code::Internal, message)
}

pub(super) fn too_long(error: &PublishTooLong) -> Failure {
    Failure::new(Code::LimitExceeded, error.to_string())
}

/// The reply to a call whose claims are all stale, because they belong to another incarnation of the stream.
pub(crate) fn all_stale(form: Form) -> Result<Reply, Failure> {
    let Form::Settled(by, items) = form else {
        return Err(unsettled(SettleRefused::Stale));
    };
    settled(&vec![Err(SettleRefused::Stale); items.len()], by, &items)
}

fn polled(
    deliveries: Vec<Delivery>,
    incarnation: Option<u64>,
) -> Result<GroupPolled, PublishTooLong> {
    Ok(GroupPolled {
        records: List::build(deliveries.into_iter().map(claimed))?,
        incarnation,
    })
}

fn failed(results: &[Result<Outcome, SettleRefused>]) -> Result<Reply, SettleRefused> {
    let retry_ms = match results.first().copied().transpose()? {
        Some(Outcome::Retry(ms)) => Some(ms),
        Some(Outcome::DeadLetter) => None,
        // The record is finished, or on its way to another worker.
        Some(Outcome::Done | Outcome::Extended(_)) | None => return Err(SettleRefused::Stale),
    };
    Ok(Reply::GroupFail(GroupFailed { retry_ms }))
}

fn settled(
    results: &[Result<Outcome, SettleRefused>],
    by: Settles,
    items: &[Item],
) -> Result<Reply, Failure> {
    let failed = items.iter().zip(results).filter_map(|(item, result)| {
        let why = (*result).err()?;
        let code = unsettled(why).code().map_or(0, Code::number);
        Some(Unsettled {
            offset: item.offset.0,
            attempts: item.attempts,
            code,
        })
    });
    let unsettled = List::build(failed).map_err(|error| too_long(&error))?;
    let granted = results.iter().find_map(|result| match result {
        Ok(Outcome::Extended(ms)) => Some(*ms),
        Ok(_) | Err(_) => None,
    });
    Ok(match by {
        Settles::Ack => Reply::GroupAck(Settled { unsettled }),
        Settles::Finish => Reply::JobFinish(Settled { unsettled }),
        Settles::Nack => Reply::GroupNack(Settled { unsettled }),
        Settles::Release => Reply::GroupRelease(Settled { unsettled }),
        Settles::SetAside => Reply::GroupSetAside(Settled { unsettled }),
        Settles::Extend => Reply::GroupExtend(GroupExtended {
            visible_ms: granted.unwrap_or(0),
            unsettled,
        }),
    })
}

fn claimed(delivery: Delivery) -> Claimed {
    let Delivery {
        record,
        attempts,
        skipped_before,
    } = delivery;
    Claimed {
        offset: record.offset.0,
        attempts,
        skipped_before,
        timestamp_ms: record.timestamp_ms,
        headers: headers(&record),
        key: record.key,
        value: record.value,
    }
}

fn letter(view: DeadLetterView) -> DeadLetter {
    let record = view.record;
    DeadLetter {
        offset: view.offset.0,
        attempts: view.attempts,
        reason: (&*view.reason).into(),
        set_aside_at_ms: i64::try_from(view.at.0).unwrap_or(i64::MAX),
        timestamp_ms: record.as_ref().map_or(-1, |record| record.timestamp_ms),
        headers: of(record.as_ref()),
        key: record.as_ref().and_then(|record| record.key.clone()),
        value: record.and_then(|record| record.value),
    }
}

fn waiting(view: ScheduleView, shard: u32, is_suspended: bool) -> Waiting {
    let record = view.record;
    let mut headers = of(record.as_ref());
    if is_suspended {
        let notice = Header {
            key: Bytes::from_static(Waiting::SUSPENDED_HEADER),
            value: Some(Bytes::from_static(
                b"its owner may no longer publish to the stream",
            )),
        };
        let all: Vec<Header> = headers.iter().chain([notice]).collect();
        headers = List::build(all).unwrap_or(headers);
    }
    Waiting {
        id: String::from_utf8_lossy(view.id.as_bytes())
            .into_owned()
            .into(),
        shard,
        due_ms: view.due.0,
        headers,
        key: record.as_ref().and_then(|record| record.key.clone()),
        value: record.and_then(|record| record.value),
    }
}

fn of(record: Option<&Record>) -> List<Header> {
    record.map_or_else(List::default, headers)
}

/// Returns the record's user headers. The headers arrived in one frame, so they also fit in one reply.
fn headers(record: &Record) -> List<Header> {
    if record.headers.is_empty() && record.internal.is_empty() {
        return List::default();
    }
    let pairs = users_headers(record).map(|(key, value)| Header { key, value });
    List::build(pairs).unwrap_or_default()
}

fn standing(group: &Description) -> GroupStanding {
    GroupStanding {
        committed: group.committed.map(|offset| offset.0),
        tail: group.tail.0,
        lag: group.lag.saturating_sub(group.in_flight + group.owed),
        in_flight: group.in_flight,
        owed: group.owed,
        dead_letters: group.dead_letters,
    }
}

/// Encodes the cursor for the next page of schedules: the shard, then the last schedule's due time and order number. A
/// cursor with only a shard points to the start of that shard.
fn cursor(shard: u32, after: Option<(TimeMs, u64)>) -> Bytes {
    let mut cursor = BytesMut::with_capacity(20);
    cursor.put_u32(shard);
    if let Some((due, order)) = after {
        cursor.put_u64(due.0);
        cursor.put_u64(order);
    }
    cursor.freeze()
}
