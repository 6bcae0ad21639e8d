//! Time, crashes, and the broker's work in the background.

use felix_engine::groups::{Input, LiveRecords, Pointer};

use super::model::Answer;
use super::run::{Asked, Run};
use super::{KEEP_MS, Twin};

/// Work that a shard's leader has decided on, and carries out later.
#[derive(Debug)]
pub(super) struct Chore {
    shard: usize,
    work: Work,
}

#[derive(Debug)]
enum Work {
    Compact(LiveRecords),
    RemoveBelow(u64),
    ReportPointers {
        needed: Vec<Pointer>,
        unneeded: Vec<Pointer>,
    },
}

impl Run {
    pub(super) fn pass_time(&mut self) {
        let ms = self.pick(&[100, 600, 1_500, 3_000, KEEP_MS / 3, KEEP_MS * 2 / 3]);
        self.set_time(self.now + ms);
    }

    pub(super) fn set_time(&mut self, now: u64) {
        self.now = now;
        self.trace(format_args!("time passes"));
        for world in &mut self.shards {
            world.now = now;
            if world.next_timeout().is_some_and(|due| due <= now) {
                world.turn(Input::Timeout);
            }
        }
    }

    /// The new leader may have appends and batches of the group log that the old one never saw committed.
    pub(super) fn crash(&mut self, shard: usize) {
        let (landed, beyond) = (self.below(3), self.below(4));
        self.trace(format_args!(
            "shard {shard}: crashes with {landed} more appends and {beyond} more batches"
        ));
        let world = &mut self.shards[shard];
        for _ in 0..landed {
            world.land_one();
        }
        let has_unseen_batches = beyond > 0 && world.group_log.len() > world.committed;
        world.crash(beyond);
        world.groups.set_shelf_size(self.shelf_size);
        self.chores.retain(|chore| chore.shard != shard);
        let lost = self.asked.extract_if(.., |(of, _), _| *of == shard);
        let lost: Vec<Asked> = lost.map(|(_, asked)| asked).collect();
        if has_unseen_batches {
            let polls = lost.iter().filter(|it| matches!(it, Asked::Poll { .. }));
            self.count_lost_attempts(shard, polls.count().try_into().unwrap());
        }
        for asked in lost {
            if let Asked::Cancel(call) | Asked::Complete(call) | Asked::Redrive(call) = asked {
                self.end(call, Answer::Unknown);
            } else if let Asked::Look(look) = asked {
                self.end(look.call, Answer::Refused);
            }
        }
    }

    fn count_lost_attempts(&mut self, shard: usize, polls: u32) {
        for serial in self.serials[shard].clone() {
            self.count_attempts(serial, self.sent[&serial].attempts + polls);
        }
    }

    pub(super) fn plan_chore(&mut self, shard: usize) {
        let work = match self.below(3) {
            0 => {
                self.shards[shard].turn(Input::Checkpoint);
                Work::Compact(self.shards[shard].groups.keeping())
            }
            1 if self.twin == Twin::RemovalBeyondBound => {
                Work::RemoveBelow(self.shards[shard].tail)
            }
            1 => Work::RemoveBelow(self.shards[shard].groups.removable_below().0),
            _ => {
                let pointers = self.shards[shard].groups.pointers_to_check().into_iter();
                let (needed, unneeded) = pointers.partition(|it| {
                    self.twin != Twin::PointersDroppedUnchecked
                        && self.shards[it.shard as usize].groups.holds_job(&it.id)
                });
                Work::ReportPointers { needed, unneeded }
            }
        };
        self.trace(format_args!("shard {shard}: plans {work:?}"));
        self.chores.push(Chore { shard, work });
    }

    pub(super) fn do_chores(&mut self) {
        for Chore { shard, work } in std::mem::take(&mut self.chores) {
            self.trace(format_args!("shard {shard}: does {work:?}"));
            let world = &mut self.shards[shard];
            match work {
                Work::Compact(live) => {
                    while world.commit_one() {}
                    match self.twin == Twin::CompactionWithoutLiveRecords {
                        true => world.thin(|at| at >= live.from),
                        false => world.thin(|at| live.keeps(at)),
                    }
                }
                // The new start is written to the group log first.
                Work::RemoveBelow(start) => {
                    while world.commit_one() {}
                    world.trim(start);
                }
                Work::ReportPointers { needed, unneeded } => {
                    let is_dropped = !unneeded.is_empty();
                    world.turn(Input::PointersChecked { needed, unneeded });
                    self.note("pointer dropped", is_dropped);
                }
            }
        }
    }
}
