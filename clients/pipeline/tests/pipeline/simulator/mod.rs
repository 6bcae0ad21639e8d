//! Runs the real engine on simulated brokers and a simulated clock: every profile under every fault.
//!
//! `FELIX_PIPELINE_SEEDS` sets the number of seeds for each pair.

mod checks;
mod world;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use felix_pipeline::config::Plan;
use felix_pipeline::engine::{Endpoints, Engine};
use felix_pipeline::failure::Outcome;
use felix_pipeline::record::{Partition, Record};
use felix_pipeline::sink::Sink;
use felix_pipeline::source::Change;
use metrics_exporter_prometheus::PrometheusBuilder;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use self::checks::History;
use self::world::{Link, PARTITIONS, Place, SimulatedSink, State};

const SEEDS: u64 = 4;
const IN_FLIGHT: u64 = 8;
/// The most parts into which a record is split.
const PARTS_MAX: u64 = 3;
const SESSION: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    KillAfterRead,
    KillBeforeAck,
    KillBeforeCommit,
    KillInCommit,
    Join,
    Leave,
    /// An instance stops while the group refuses commits.
    LeaveInRebalance,
    /// An instance pauses for twice the session timeout. It then writes and commits as if it still owned its
    /// partitions.
    Pause,
    DestinationDown,
    DeadLettersDown,
    /// A rebalance whose tasks cannot drain.
    JoinWhileDown,
    Refusals,
    SlowPartition,
    Burst,
    /// Commits are refused, or stored without an answer and then repeated.
    CommitTrouble,
    /// Writes land and their answers are lost.
    ShardMove,
    /// Each instance in turn restarts, as for a changed file.
    RollingRestart,
}

/// The steps that split a record into parts that have its key and its value.
const SPLIT: &str = "split: value.parts, value: value,";

const FAULTS: [Fault; 17] = {
    use Fault::*;
    [
        KillAfterRead,
        KillBeforeAck,
        KillBeforeCommit,
        KillInCommit,
        Join,
        Leave,
        LeaveInRebalance,
        Pause,
        DestinationDown,
        DeadLettersDown,
        JoinWhileDown,
        Refusals,
        SlowPartition,
        Burst,
        CommitTrouble,
        ShardMove,
        RollingRestart,
    ]
};

#[test]
fn at_most_once_never_repeats_a_record() {
    assert_eq!(campaign("at_most_once"), Ok(()));
}

#[test]
fn at_least_once_loses_nothing_and_keeps_the_order_of_each_key() {
    assert_eq!(campaign("at_least_once"), Ok(()));
}

#[test]
fn ordered_at_least_once_loses_nothing_and_keeps_the_order_of_each_partition() {
    assert_eq!(campaign("ordered_at_least_once"), Ok(()));
}

#[test]
fn effectively_once_writes_each_record_to_a_stream_once() {
    assert_eq!(campaign("effectively_once"), Ok(()));
}

#[test]
fn every_profile_keeps_its_promise_for_each_part_of_a_split_record() {
    for profile in [
        "at_most_once",
        "at_least_once",
        "ordered_at_least_once",
        "effectively_once",
    ] {
        assert_eq!(
            run_faults(profile, &plan_with(profile, SPLIT), splitting),
            Ok(()),
            "{profile}"
        );
    }
}

#[test]
fn the_checks_catch_a_missing_part() {
    let plan = plan_with("at_least_once", &format!("{SPLIT} filter: index != 1,"));
    let verdict = simulate(&plan, Fault::Burst, 0, splitting()).check("at_least_once");
    assert!(verdict.unwrap_err().contains("Some(1)"));
}

#[test]
fn the_checks_catch_a_pipeline_that_keeps_a_weaker_promise() {
    let twins = [
        (
            "at_most_once",
            "at_least_once",
            Fault::KillAfterRead,
            "passed",
        ),
        (
            "at_least_once",
            "at_most_once",
            Fault::KillBeforeCommit,
            "repeated",
        ),
        (
            "ordered_at_least_once",
            "effectively_once",
            Fault::Pause,
            "repeated",
        ),
        (
            "at_least_once",
            "ordered_at_least_once",
            Fault::Burst,
            "overtook",
        ),
    ];
    for (runs, promises, fault, word) in twins {
        let plan = plan(runs);
        let mut verdicts = (0..20).filter_map(|seed| {
            simulate(&plan, fault, seed, State::default())
                .check(promises)
                .err()
        });
        assert!(
            verdicts.any(|verdict| verdict.contains(word)),
            "{runs} passed for {promises}"
        );
    }
    let plan = plan("at_least_once");
    let lying = |seed| {
        simulate(
            &plan,
            Fault::Burst,
            seed,
            State {
                cache_lies: true,
                ..State::default()
            },
        )
    };
    assert!((0..20).any(|seed| {
        lying(seed)
            .check("at_least_once")
            .is_err_and(|verdict| verdict.contains("overtook"))
    }));
}

fn splitting() -> State {
    State {
        splits: true,
        ..State::default()
    }
}

fn campaign(profile: &str) -> Result<(), String> {
    run_faults(profile, &plan(profile), State::default)
}

fn run_faults(profile: &str, plan: &Arc<Plan>, state: fn() -> State) -> Result<(), String> {
    let seeds = std::env::var_os("FELIX_PIPELINE_SEEDS")
        .map_or(SEEDS, |seeds| seeds.to_str().unwrap().parse().unwrap());
    // Splitting makes a run longer, so it gets fewer seeds.
    let seeds = if state().splits {
        seeds.div_ceil(2)
    } else {
        seeds
    };
    for fault in FAULTS {
        for seed in 0..seeds {
            let history = simulate(plan, fault, seed, state());
            history
                .check(profile)
                .map_err(|verdict| format!("{fault:?}, seed {seed}: {verdict}"))?;
        }
    }
    Ok(())
}

fn plan(profile: &str) -> Arc<Plan> {
    plan_with(profile, "")
}

fn plan_with(profile: &str, steps: &str) -> Arc<Plan> {
    let cache_steps = if steps.is_empty() { "" } else { SPLIT };
    let text = format!(
        "{{name: sim, delivery: {profile}, max_in_flight: {IN_FLIGHT}, drain_timeout: 2s, commit_interval: 500ms, \
         source: {{stream: in}}, dead_letters: {{stream: dead}}, \
         destinations: [{{{steps} stream: Stream}}, {{{cache_steps} cache: Cache, filter: value.keep}}]}}"
    );
    Arc::new(Plan::parse(&text, Path::new("")).unwrap())
}

fn simulate(plan: &Arc<Plan>, fault: Fault, seed: u64, state: State) -> History {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap();
    let recorder = PrometheusBuilder::new().build_recorder();
    let state = Arc::new(Mutex::new(State {
        random: seed << 32,
        ..state
    }));
    let link = Link {
        state: state.clone(),
        instance: 0,
    };
    let mut group = Group {
        plan: plan.clone(),
        link,
        instances: BTreeMap::new(),
        owners: BTreeMap::new(),
        started: 0,
        breaks: 0,
    };
    let finished = metrics::with_local_recorder(&recorder, || {
        runtime.block_on(async {
            tokio::time::timeout(Duration::from_secs(900), group.play(fault))
                .await
                .is_ok()
        })
    });
    let state = std::mem::take(&mut *state.lock().unwrap());
    History {
        state,
        fault,
        finished,
        breaks: group.breaks,
        metrics: recorder.handle().render(),
    }
}

/// The instances, and the coordinator that shares the partitions among them.
struct Group {
    plan: Arc<Plan>,
    link: Link,
    instances: BTreeMap<u32, (CancellationToken, JoinHandle<Outcome>)>,
    owners: BTreeMap<u32, u32>,
    started: u32,
    /// How often a partition changed hands without a complete drain.
    breaks: u64,
}

impl Group {
    async fn play(&mut self, fault: Fault) {
        self.produce(fault);
        self.start().await;
        self.start().await;
        let calm = self.link.state().below(2000);
        sleep(Duration::from_millis(calm)).await;
        let victim = self.link.state().below(2) as u32;
        self.link.state().fault = Some((fault, victim));
        self.inject(fault, victim).await;
        while !self.is_committed_to_the_end() {
            sleep(Duration::from_millis(500)).await;
            let is_dead = self.link.state().dead.contains(&victim);
            if is_dead && let Some((_, task)) = self.instances.remove(&victim) {
                task.abort();
                self.expire(victim).await;
                self.start().await;
            }
        }
        self.link.state().fault = None;
        sleep(Duration::from_secs(if fault == Fault::SlowPartition {
            120
        } else {
            70
        }))
        .await;
        for (instance, (stop, task)) in std::mem::take(&mut self.instances) {
            stop.cancel();
            let is_dead = self.link.state().dead.contains(&instance);
            assert!(is_dead || task.await.unwrap().is_ok());
        }
    }

    async fn inject(&mut self, fault: Fault, victim: u32) {
        let minute = Instant::now() + Duration::from_secs(60);
        if matches!(fault, Fault::DestinationDown | Fault::JoinWhileDown) {
            self.link
                .state()
                .down_until
                .insert([Place::Stream, Place::Cache][victim as usize], minute);
            sleep(Duration::from_millis(500)).await;
        }
        if fault == Fault::DeadLettersDown {
            self.link
                .state()
                .down_until
                .insert(Place::DeadLetters, minute);
        } else if matches!(fault, Fault::Join | Fault::JoinWhileDown) {
            self.breaks += u64::from(fault == Fault::JoinWhileDown);
            self.start().await;
        } else if fault == Fault::Leave {
            self.stop(victim).await;
        } else if fault == Fault::LeaveInRebalance {
            self.link.state().rebalances_until = Some(Instant::now() + Duration::from_secs(1));
            self.stop(victim).await;
        } else if fault == Fault::RollingRestart {
            for instance in 0..2 {
                self.stop(instance).await;
                self.start().await;
            }
        } else if fault == Fault::Pause {
            self.link
                .state()
                .paused_until
                .insert(victim, Instant::now() + SESSION * 2);
            let changes = self.link.state().members[&victim].clone();
            let lost = self.expire(victim).await;
            sleep(SESSION + Duration::from_millis(700)).await;
            let (release, released) = oneshot::channel();
            let _ = changes.send(Change::Lost(lost, release));
            let _ = released.await;
            self.link.state().members.insert(victim, changes);
            self.rebalance().await;
        }
    }

    /// Offsets have gaps, as after compaction. The first, a middle and the last record are not JSON.
    fn produce(&self, fault: Fault) {
        let mut state = self.link.state();
        for partition in 0..PARTITIONS {
            let (mut due, mut offset, mut records) = (Instant::now(), 0, Vec::new());
            for number in 0..24 {
                due += Duration::from_millis(state.below(if fault == Fault::Burst {
                    30
                } else {
                    300
                }));
                offset += 1 + u64::from(state.below(6) == 0);
                let value = if [0, 11, 23].contains(&number) {
                    "poison".to_owned()
                } else if state.splits {
                    let parts = vec![0; state.below(PARTS_MAX + 1) as usize];
                    format!("{{\"keep\":{},\"parts\":{parts:?}}}", state.below(4) > 0)
                } else {
                    format!("{{\"keep\":{}}}", state.below(4) > 0)
                };
                let key = format!("{partition}-{}", state.below(4));
                let headers = vec![("id".into(), Some(format!("{partition}/{offset}").into()))];
                records.push((
                    due,
                    Record {
                        offset,
                        key: Some(key.into()),
                        value: Some(value.into()),
                        headers,
                        ..Record::default()
                    },
                ));
            }
            state.input.push(records);
        }
    }

    async fn start(&mut self) {
        let link = Link {
            instance: self.started,
            ..self.link.clone()
        };
        let sink = |place| {
            Arc::new(SimulatedSink {
                link: link.clone(),
                place,
                writer: tokio::sync::Mutex::default(),
            }) as Arc<dyn Sink>
        };
        let endpoints = Endpoints {
            source: Arc::new(link.clone()),
            sinks: vec![sink(Place::Stream), sink(Place::Cache)],
            dead_letters: Some(sink(Place::DeadLetters)),
            lookup: None,
        };
        let stop = CancellationToken::new();
        let task = tokio::spawn(
            Engine::new(self.plan.clone(), endpoints)
                .unwrap()
                .run(stop.clone()),
        );
        self.instances.insert(self.started, (stop, task));
        self.started += 1;
        sleep(Duration::from_millis(1)).await;
        self.rebalance().await;
    }

    async fn stop(&mut self, instance: u32) {
        let (stop, task) = self.instances.remove(&instance).unwrap();
        stop.cancel();
        task.await.unwrap().unwrap();
        self.owners.retain(|_, owner| *owner != instance);
        self.rebalance().await;
    }

    /// Gives a silent member's partitions to the others, and returns them.
    async fn expire(&mut self, instance: u32) -> Vec<Partition> {
        sleep(SESSION).await;
        self.link.state().members.remove(&instance);
        let lost = self
            .owners
            .extract_if(.., |_, owner| *owner == instance)
            .map(|(index, _)| Partition::new("in", index))
            .collect();
        self.breaks += 1;
        self.rebalance().await;
        lost
    }

    async fn rebalance(&mut self) {
        let members: Vec<_> = self.link.state().members.clone().into_iter().collect();
        let shift = self.link.state().below(4) as usize;
        for index in 0..PARTITIONS {
            let (next, changes) = &members[(index as usize + shift) % members.len()];
            let partitions = vec![Partition::new("in", index)];
            let before = self.owners.insert(index, *next);
            if before == Some(*next) {
                continue;
            }
            if let Some((_, previous)) = members.iter().find(|(member, _)| Some(*member) == before)
            {
                let (release, released) = oneshot::channel();
                let _ = previous.send(Change::Revoked(partitions.clone(), release));
                let _ = released.await;
            }
            let _ = changes.send(Change::Assigned(partitions));
        }
    }

    fn is_committed_to_the_end(&self) -> bool {
        let state = self.link.state();
        let end = |index: u32| {
            state.input[index as usize]
                .last()
                .map(|(_, record)| record.offset + 1)
        };
        (0..PARTITIONS)
            .all(|index| state.committed.get(&index).map(|position| position.offset) == end(index))
    }
}
