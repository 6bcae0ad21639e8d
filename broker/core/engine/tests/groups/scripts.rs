//! Runs the scripts in `testdata/groups/`. Each lists commands, then `----`, then the expected answers.
//!
//! ```text
//! publish [hole=N] "a" "b"      trim N      at MS      crash [N more of the group log]      hold | commit | compact
//! set_back MS (how far the wall clock is behind the monotonic clock, which `at` moves)
//! poll 1 g [max=N] [wait=MS] [visibility=MS] [from=CONNECTION] [as=MEMBER] [reclaim]
//! ack 2 g 0 1      nack 3 g 0/1 [delay=MS]      extend 4 g 0/1 ms=MS      bury 5 g 0 [reason=WORD] [from=..] [as=..]
//! fail 3 g 0/1 [delay=MS] [reason=WORD]      release 4 g 0/1      wait 5 g wait=MS
//! policy 6 g [reset | attempts=N [backoff=MS] [max=MS] [jitter=PERCENT]]      control (appends a control batch)
//! letters 6 g      redrive 7 g 0|all      discard 8 g 0|all
//! seek 9 g earliest|latest|N [if_new]      describe 10 g      delete 11 g      list 12
//! schedule 13 ID due=MS "a"      cancel 14 ID      schedules 15      stream
//! keyed "a" "b" (each payload is its own key)      claim 1 g [sequential] (like poll, in key order)
//! begin 16 g 0/1 txn=N [position=N]      marker 17 commit|abort txn=N (its position is N + 1)
//! pause 1 g      resume 2 g      running 3 g      retrying 4 g      status 5 g 0      retry 6 g 0
//! withdraw 7 g 0 (cancels a job)      finish 8 g 0/1 receipt=N      due 9 ID      run 10 ID
//! ```
//!
//! The group log commits at once, except between `hold` and `commit`. A settlement may name an attempt after a slash,
//! and with `from` it must come from the claim's holder.
//! `UPDATE_SCRIPTS=1 cargo test -p felix-engine --test engine groups::scripts` rewrites the transcripts.

use std::fs;
use std::path::Path;
use std::time::Duration;

use super::world::{BEGIN, World, control, holder, name, poll, settle};
use felix_engine::groups::{
    ControlRefused, DeadLetterSelection, Delivery, Description, GroupName, GroupReply,
    GroupRequest, Item, JobAction, JobState, JobView, Outcome, ScheduleId, SeekTo, Settle, Ticket,
    Verb,
};
use felix_model::transaction::{self, Step};
use felix_model::{BatchBuilder, BatchOptions, Offset, RetryPolicy, TimeMs};

#[test]
fn every_script_gives_its_transcript() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/groups");
    let update = std::env::var_os("UPDATE_SCRIPTS").is_some();
    let mut changed = Vec::new();
    let mut scripts = 0;
    for entry in fs::read_dir(dir).expect("testdata is there") {
        let path = entry.expect("testdata is readable").path();
        let old = fs::read_to_string(&path).expect("a script is readable");
        let new = rerun(&old);
        scripts += 1;
        if new != old {
            if update {
                fs::write(&path, &new).expect("a script is writable");
            }
            let line = old
                .lines()
                .zip(new.lines())
                .take_while(|(a, b)| a == b)
                .count();
            let happened: Vec<&str> = new.lines().skip(line.saturating_sub(3)).take(8).collect();
            changed.push(format!(
                "{}:{}\n{}",
                path.display(),
                line + 1,
                happened.join("\n")
            ));
        }
    }
    assert!(scripts >= 6, "{scripts} scripts");
    assert!(
        changed.is_empty() || update,
        "transcripts differ:\n{}",
        changed.join("\n\n")
    );
}

#[test]
fn new_records_at_the_offsets_of_lost_ones_are_delivered() {
    let mut world = World::usual();
    world.publish(0, &[b"a", b"lost", b"lost"]);
    let take = |world: &mut World| {
        let asked = world.asked(GroupRequest::Poll(poll("g", holder(1, None), 9)));
        let GroupReply::Records(records) = asked else {
            panic!("{asked:?}");
        };
        let offsets: Vec<_> = records.iter().map(|one| (one.record.offset.0, 1)).collect();
        world.asked(settle("g", Verb::Ack, &offsets));
        offsets
    };
    assert_eq!(take(&mut world), [(0, 1), (1, 1), (2, 1)]);
    // A power cut lost all but the first record, and new records took the lost offsets before the groups were reopened.
    world.cut = Some(Offset(1));
    world.crash(0);
    assert_eq!(take(&mut world), [(1, 1), (2, 1)]);
    // By now the group log has recorded that the stream lost those offsets.
    world.crash(0);
    assert_eq!(take(&mut world), []);
}

#[test]
fn replay_skips_control_batches() {
    let mut world = World::usual();
    world.publish(0, &[b"a"]);
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder
        .push(0, Some(&[0, 0, 0, 2]), Some(&[0; 6]), &[])
        .unwrap();
    let mut control = builder.finish().unwrap();
    control[21..23].copy_from_slice(&felix_model::batch::ATTR_CONTROL.to_be_bytes());
    world.group_log.push((control.freeze(), Offset(1)));
    world.crash(1);
    let polled = world.asked(GroupRequest::Poll(poll("g", holder(1, None), 9)));
    assert_eq!(show(polled), "0 \"a\" x1");
}

fn rerun(script: &str) -> String {
    let mut run = Run {
        world: World::usual(),
        held: false,
        asked: Vec::new(),
    };
    let mut out = Vec::new();
    for block in script.trim_end().split("\n\n") {
        let commands: Vec<&str> = block.lines().take_while(|line| *line != "----").collect();
        let mut transcript = Vec::new();
        let mut said_anything = false;
        for command in commands.iter().filter(|line| !line.starts_with('#')) {
            said_anything = true;
            transcript.extend(run.line(command));
        }
        let mut block = commands.join("\n");
        if said_anything {
            if transcript.is_empty() {
                transcript.push("ok".to_owned());
            }
            block = format!("{block}\n----\n{}", transcript.join("\n"));
        }
        out.push(block);
    }
    out.join("\n\n") + "\n"
}

struct Run {
    world: World,
    held: bool,
    /// The script's number for each request.
    asked: Vec<(Ticket, String)>,
}

struct Words<'a>(Vec<&'a str>);

impl Words<'_> {
    fn named(&self, field: &str) -> Option<&str> {
        self.0
            .iter()
            .find_map(|word| word.strip_prefix(field)?.strip_prefix('='))
    }

    fn number(&self, field: &str) -> Option<u64> {
        self.named(field).map(|value| value.parse().unwrap())
    }

    fn has(&self, word: &str) -> bool {
        self.0.contains(&word)
    }

    fn group(&self) -> GroupName {
        name(self.0[2])
    }

    /// The words after the group's name that are not `name=value` fields.
    fn rest(&self) -> impl Iterator<Item = &str> {
        self.0[3..]
            .iter()
            .copied()
            .filter(|word| !word.contains('='))
    }

    fn quoted(&self) -> Vec<&[u8]> {
        let quoted = self.0.iter().filter(|word| word.starts_with('"'));
        quoted
            .map(|word| word.trim_matches('"').as_bytes())
            .collect()
    }

    fn items(&self) -> Vec<Item> {
        self.rest()
            .map(|word| {
                let (offset, attempts) = word.split_once('/').unwrap_or((word, "0"));
                Item {
                    offset: Offset(offset.parse().unwrap()),
                    attempts: attempts.parse().unwrap(),
                }
            })
            .collect()
    }

    fn which(&self) -> DeadLetterSelection {
        match self.0[3] {
            "all" => DeadLetterSelection::All,
            _ => DeadLetterSelection::These(self.items().iter().map(|item| item.offset).collect()),
        }
    }
}

impl Run {
    fn line(&mut self, line: &str) -> Vec<String> {
        let words = Words(line.split_whitespace().collect());
        match words.0[0] {
            "publish" => self
                .world
                .publish(words.number("hole").unwrap_or(0), &words.quoted()),
            "trim" => self.world.trim(words.0[1].parse().unwrap()),
            "at" => self.world.at(words.0[1].parse().unwrap()),
            "set_back" => self.world.set_back = words.0[1].parse().unwrap(),
            "control" => self.world.tail += 1,
            "hold" => self.held = true,
            "commit" => self.held = false,
            "crash" => {
                let more = words.0.get(1).map_or(0, |more| more.parse().unwrap());
                self.world.crash(more);
            }
            "compact" => self.world.compact(),
            "stream" => return vec![self.stream()],
            "keyed" => (words.quoted().iter()).for_each(|key| self.world.publish_keyed(key)),
            _ => {
                let ticket = self.send(&words);
                self.asked.push((ticket, words.0[1].to_owned()));
            }
        }
        if self.held {
            while self.world.report() {}
        } else {
            self.world.settle();
        }
        std::mem::take(&mut self.world.answers)
            .into_iter()
            .map(|(ticket, answer)| {
                let place = self.asked.iter().position(|(of, _)| *of == ticket).unwrap();
                let (_, number) = self.asked.remove(place);
                format!("{number}: {}", show(answer))
            })
            .collect()
    }

    fn send(&mut self, words: &Words<'_>) -> Ticket {
        let Some(number) = words.number("txn") else {
            return self.world.ask(ask(words));
        };
        let (step, position) = match (words.0[0], words.0[2]) {
            ("begin", _) => (BEGIN, words.number("position").unwrap_or(number)),
            (_, "commit") => (Step::Marker(transaction::Outcome::Commit), number + 1),
            _ => (Step::Marker(transaction::Outcome::Abort), number + 1),
        };
        let control = control(step, number, position);
        self.world.control(control, words.0[2], words.items())
    }

    fn stream(&self) -> String {
        let records: Vec<String> = self
            .world
            .records()
            .map(|record| {
                let payload = String::from_utf8(record.value.unwrap().to_vec()).unwrap();
                format!("{} {payload:?} at {}", record.offset, record.timestamp_ms)
            })
            .collect();
        records.join(", ")
    }
}

fn ask(words: &Words<'_>) -> GroupRequest {
    let from = words.number("from");
    let who = holder(from.unwrap_or(1), words.named("as"));
    let settle = |verb| {
        GroupRequest::Settle(Settle {
            group: words.group(),
            verb,
            items: words.items(),
            holder: from.map(|_| who.clone()),
        })
    };
    let jobs = |state| GroupRequest::Jobs {
        group: words.group(),
        state,
        after: None,
        limit: 10,
    };
    let on_job = |action| GroupRequest::Job {
        group: words.group(),
        offset: words.items()[0].offset,
        action,
    };
    let due = words.number("due").unwrap_or(0);
    let id = || ScheduleId::new(words.0[2].as_bytes()).unwrap();
    match words.0[0] {
        verb @ ("poll" | "wait" | "claim") => {
            let max = words.number("max").unwrap_or(10) as u32;
            let mut poll = poll(words.0[2], who.clone(), max);
            poll.wait_ms = words.number("wait").unwrap_or(0);
            poll.visibility_ms = words.number("visibility").unwrap_or(0);
            poll.reclaim = words.has("reclaim");
            if verb == "wait" {
                GroupRequest::Wait(poll)
            } else if verb == "claim" {
                let sequential = words.has("sequential");
                GroupRequest::Claim { poll, sequential }
            } else {
                GroupRequest::Poll(poll)
            }
        }
        verb @ ("pause" | "resume") => GroupRequest::SetPaused {
            group: words.group(),
            is_paused: verb == "pause",
        },
        "running" => jobs(JobState::Running),
        "retrying" => jobs(JobState::Retrying),
        "status" => on_job(JobAction::Inspect),
        "retry" => on_job(JobAction::Retry),
        "withdraw" => on_job(JobAction::Cancel),
        "finish" => settle(Verb::Finish {
            receipt: words.number("receipt").unwrap(),
        }),
        "due" => GroupRequest::FindSchedule { id: id() },
        "run" => GroupRequest::RunSchedule { id: id() },
        "policy" => policy(words),
        "release" => settle(Verb::Release),
        "fail" => settle(Verb::Fail {
            delay_ms: words.number("delay"),
            reason: words.named("reason").map(Into::into),
        }),
        "ack" => settle(Verb::Ack),
        "nack" => settle(Verb::Nack {
            delay_ms: words.number("delay").unwrap_or(0),
        }),
        "extend" => settle(Verb::Extend {
            ms: words.number("ms").unwrap_or(0),
        }),
        "bury" => settle(Verb::Bury {
            reason: words.named("reason").map(Into::into),
        }),
        "letters" => GroupRequest::Letters {
            group: words.group(),
            after: None,
            limit: 10,
            payloads: true,
        },
        "redrive" => GroupRequest::Redrive {
            group: words.group(),
            which: words.which(),
        },
        "discard" => GroupRequest::Discard {
            group: words.group(),
            which: words.which(),
        },
        "seek" => GroupRequest::Seek {
            group: words.group(),
            to: match words.0[3] {
                "earliest" => SeekTo::Earliest,
                "latest" => SeekTo::Latest,
                offset => SeekTo::Offset(Offset(offset.parse().unwrap())),
            },
            if_new: words.has("if_new"),
            shares: false,
        },
        "describe" => GroupRequest::Describe {
            group: words.group(),
        },
        "delete" => GroupRequest::Delete {
            group: words.group(),
        },
        "list" => GroupRequest::List {
            after: None,
            limit: 10,
        },
        "schedule" => {
            let mut builder = BatchBuilder::new(BatchOptions::default());
            builder.push(0, None, Some(words.quoted()[0]), &[]).unwrap();
            GroupRequest::Schedule {
                id: id(),
                due: TimeMs(due),
                batch: builder.finish().unwrap().freeze(),
            }
        }
        "cancel" => GroupRequest::Cancel { id: id() },
        "schedules" => GroupRequest::Schedules {
            after: None,
            limit: 10,
            records: false,
        },
        other => panic!("no command {other}"),
    }
}

fn policy(words: &Words<'_>) -> GroupRequest {
    let group = words.group();
    let policy = words.number("attempts").map(|attempts| {
        let mut policy = RetryPolicy::default();
        policy.attempts = attempts as u32;
        policy.backoff = Duration::from_millis(words.number("backoff").unwrap_or(0));
        policy.backoff_max = Duration::from_millis(words.number("max").unwrap_or(0));
        policy.jitter_percent = words.number("jitter").unwrap_or(0) as u32;
        policy
    });
    if policy.is_some() || words.has("reset") {
        GroupRequest::SetPolicy { group, policy }
    } else {
        GroupRequest::Policy { group }
    }
}

fn show(answer: GroupReply) -> String {
    match answer {
        GroupReply::Records(records) if records.is_empty() => "nothing".to_owned(),
        GroupReply::Records(records) => join(records.iter().map(delivery)),
        GroupReply::Settled(results) => join(results.iter().map(|result| match result {
            Ok(Outcome::Done | Outcome::Retry(0)) => "ok".to_owned(),
            Ok(Outcome::Retry(ms)) => format!("retry in {ms} ms"),
            Ok(Outcome::DeadLetter) => "dead letter".to_owned(),
            Ok(Outcome::Extended(ms)) => format!("ok, {ms} ms"),
            Err(refused) => refused.to_string(),
        })),
        GroupReply::Letters { letters, more } => {
            assert!(!more);
            join(letters.iter().map(|letter| {
                let kept = if letter.record.is_some() {
                    ""
                } else {
                    ", not kept"
                };
                let (offset, attempts) = (letter.offset, letter.attempts);
                format!("{offset} x{attempts} ({}{kept})", letter.reason)
            }))
        }
        GroupReply::Moved {
            count,
            left,
            missing,
        } => {
            format!("moved {count}, left {left}, missing {}", missing.len())
        }
        GroupReply::Position { offset, moved } => format!("position {offset} moved={moved}"),
        GroupReply::Description(group) => description(&group),
        GroupReply::Settings(settings) => format!("{settings:?}"),
        GroupReply::Recurrences(all) => format!("{all:?}"),
        GroupReply::Policy(policy) => format!("{policy:?}"),
        GroupReply::Deleted { existed } => format!("deleted existed={existed}"),
        GroupReply::Listed { groups, .. } => join(groups.iter().map(description)),
        GroupReply::Scheduled { due, created } => format!("due at {due} created={created}"),
        GroupReply::Control(Ok(())) => "ok".to_owned(),
        GroupReply::Control(Err(ControlRefused::OutOfTurn(why))) => format!("{why:?}"),
        GroupReply::Control(Err(ControlRefused::Rejected(why))) => {
            format!("{:?}: {}", why.kind, why.message)
        }
        GroupReply::Cancelled { existed } => format!("cancelled existed={existed}"),
        GroupReply::Schedules { schedules, .. } => join(schedules.iter().map(|schedule| {
            let id = String::from_utf8_lossy(schedule.id.as_bytes()).into_owned();
            format!("{id} at {}", schedule.due)
        })),
        GroupReply::Jobs { jobs, .. } => join(jobs.into_iter().map(status)),
        GroupReply::Counts(periods) => format!("{periods:?}"),
        GroupReply::SeekPlan(plan) => format!("{plan:?}"),
        GroupReply::Queue(reply) => format!("{reply:?}"),
        GroupReply::Drain => "drain".to_owned(),
        GroupReply::Job(job) => status(job),
        GroupReply::Due(Some(due)) => format!("due at {due}"),
        GroupReply::Due(None) => "not scheduled".to_owned(),
        GroupReply::Refused(refused) => refused.to_string(),
    }
}

fn join(parts: impl Iterator<Item = String>) -> String {
    parts.collect::<Vec<_>>().join(", ")
}

fn delivery(delivery: &Delivery) -> String {
    let payload = delivery.record.value.as_deref().unwrap_or_default();
    let payload = String::from_utf8_lossy(payload);
    let skipped = match delivery.skipped_before {
        0 => String::new(),
        skipped => format!(" behind {skipped}"),
    };
    format!(
        "{} {payload:?} x{}{skipped}",
        delivery.record.offset, delivery.attempts
    )
}

fn status(job: JobView) -> String {
    let parts = [
        Some(format!("{} {:?}", job.offset, job.state)),
        (job.attempts > 0).then(|| format!("x{}", job.attempts)),
        job.member
            .map(|member| format!("by {}", String::from_utf8_lossy(&member))),
        job.at.map(|at| format!("at {at}")),
        job.error.map(|error| format!("({error})")),
        job.receipt.map(|receipt| format!("receipt {receipt}")),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(" ")
}

fn description(group: &Description) -> String {
    let committed = group
        .committed
        .map_or_else(|| "-".to_owned(), |offset| offset.to_string());
    format!(
        "{} committed={committed} next={} tail={} in_flight={} owed={} letters={} lag={} trimmed={}{}",
        group.group,
        group.next,
        group.tail,
        group.in_flight,
        group.owed,
        group.dead_letters,
        group.lag,
        group.trimmed,
        if group.is_paused { " paused" } else { "" }
    )
}
