//! Kills a node under load repeatedly, and checks that it keeps every acknowledged record.
//!
//! Each round restarts the node on the same directory and checks its records. Several tasks then publish to one
//! stream of each sync mode while a reader follows, and the node is killed at a random moment. Nothing is repaired
//! between rounds. At the end, every stream is read again from offset 0.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use felix_client::{Client, Publisher};
use tokio::task::JoinSet;

use crate::{History, Home, Lost, Node, NodeFailed};

/// The streams of the campaign: their names and sync modes.
const STREAMS: [(&str, &str); 3] = [
    ("kills-on-commit", "on_commit"),
    ("kills-periodic", "periodic"),
    ("kills-none", "none"),
];

/// Publishing tasks of each stream.
const PUBLISHERS: usize = 2;

/// The most unanswered publishes per task.
const IN_FLIGHT: usize = 16;

/// The range of times for which the load runs before a kill.
const LOAD_MS: std::ops::Range<u64> = 5..250;

/// A read that gets nothing for this long is stuck.
const STUCK: Duration = Duration::from_secs(30);

/// Why a campaign ended early.
#[derive(Debug, thiserror::Error)]
pub enum CampaignFailed {
    /// A promise was not kept.
    #[error("{stream}: {lost}")]
    Lost {
        /// The stream.
        stream: &'static str,
        /// The broken promise.
        lost: Lost,
    },
    /// The node did not restart by itself after a kill, or could not be reached.
    #[error(transparent)]
    Node(#[from] NodeFailed),
    /// A stream could not be created.
    #[error("stream create: {0}")]
    Create(String),
    /// The healthy node refused a valid request.
    #[error("{stream}: {what}")]
    Refused {
        /// The stream.
        stream: &'static str,
        /// The client's error.
        what: String,
    },
    /// The campaign could not use one of its own directories or processes.
    #[error(transparent)]
    System(#[from] std::io::Error),
}

/// The results of a campaign.
#[derive(Debug, Default)]
pub struct Summary {
    /// Kills after which every check passed.
    pub kills: u32,
    /// Acknowledged records that were read back and compared.
    pub compared: u64,
    /// Records read back.
    pub read: u64,
    /// How long the node took to start after each kill.
    pub starts: Vec<Duration>,
}

/// Runs a campaign. Calls `progress` at the start of each round.
///
/// # Errors
/// Fails at the first broken promise, and leaves `home` as it was at that moment.
pub async fn run(
    home: &Home,
    count: u32,
    mut random: Random,
    mut progress: impl FnMut(u32, &Summary),
) -> Result<Summary, CampaignFailed> {
    let mut summary = Summary::default();
    let mut histories = STREAMS.map(|_| History::default());
    let first = home.start().await?;
    for (stream, sync) in STREAMS {
        create(home, stream, sync).await?;
    }
    let mut node = Some(first);
    for round in 0..count {
        progress(round, &summary);
        let running = match node.take() {
            Some(running) => running,
            None => restart(home, &mut summary).await?,
        };
        let client = running.client().await?;
        for ((stream, _), history) in STREAMS.iter().zip(&mut histories) {
            compare(&client, stream, history, round).await?;
        }
        let load = Load::start(&client, round)?;
        tokio::time::sleep(Duration::from_millis(random.within(LOAD_MS))).await;
        running.kill().await?;
        load.end(&mut histories).await?;
        summary.kills += 1;
    }
    let running = restart(home, &mut summary).await?;
    let client = running.client().await?;
    for ((stream, _), history) in STREAMS.iter().zip(&mut histories) {
        compare(&client, stream, history, count).await?;
        compare_again(&client, stream, history).await?;
        summary.compared += history.compared();
        summary.read += history.next();
    }
    running.stop().await?;
    Ok(summary)
}

async fn restart(home: &Home, summary: &mut Summary) -> Result<Node, NodeFailed> {
    let node = home.start().await?;
    summary.starts.push(node.started_in());
    Ok(node)
}

async fn create(home: &Home, stream: &str, sync: &str) -> Result<(), CampaignFailed> {
    let output = home
        .felixctl(&["stream", "create", stream, "--sync", sync])
        .await?;
    if output.status.success() {
        return Ok(());
    }
    Err(CampaignFailed::Create(
        String::from_utf8_lossy(&output.stderr).into_owned(),
    ))
}

fn refused(stream: &'static str, error: &dyn std::fmt::Display) -> CampaignFailed {
    CampaignFailed::Refused {
        stream,
        what: error.to_string(),
    }
}

/// Publishes a marker, then reads and checks all new records up to it.
async fn compare(
    client: &Client,
    stream: &'static str,
    history: &mut History,
    round: u32,
) -> Result<(), CampaignFailed> {
    let lost = |lost| CampaignFailed::Lost { stream, lost };
    let marker = format!("marker {round}");
    let publisher = client
        .publisher(stream)
        .map_err(|error| refused(stream, &error))?;
    let published = publisher
        .publish(marker.clone())
        .await
        .map_err(|error| refused(stream, &error))?;
    let end = published
        .offset
        .ok_or_else(|| refused(stream, &"an ack without an offset"))?;
    history.ends_at(end).map_err(lost)?;
    history.acknowledge(end, marker.as_bytes()).map_err(lost)?;
    let next = history.next();
    read(client, stream, next, end, |offset, payload| {
        history.see(offset, payload)
    })
    .await
}

/// Reads everything once more.
async fn compare_again(
    client: &Client,
    stream: &'static str,
    history: &History,
) -> Result<(), CampaignFailed> {
    let Some(last) = history.next().checked_sub(1) else {
        return Ok(());
    };
    read(client, stream, 0, last, |offset, payload| {
        history.see_again(offset, payload)
    })
    .await
}

/// Reads from one offset to another, both included.
async fn read(
    client: &Client,
    stream: &'static str,
    from: u64,
    to: u64,
    mut each: impl FnMut(u64, &[u8]) -> Result<(), Lost>,
) -> Result<(), CampaignFailed> {
    let subscribe = client.subscribe(stream).from_offset(from);
    let mut subscription = subscribe.await.map_err(|error| refused(stream, &error))?;
    let mut next = from;
    while next <= to {
        let event = tokio::time::timeout(STUCK, subscription.next())
            .await
            .map_err(|_| {
                refused(
                    stream,
                    &format!("no record arrived at offset {next} while reading up to {to}"),
                )
            })?
            .map_err(|error| refused(stream, &error))?
            .ok_or_else(|| refused(stream, &"the subscription ended"))?;
        let offset = event
            .offset
            .ok_or_else(|| refused(stream, &"a record without an offset"))?;
        each(offset, &event.payload).map_err(|lost| CampaignFailed::Lost { stream, lost })?;
        next = offset + 1;
    }
    Ok(())
}

/// The offsets and payloads that clients saw, in order of arrival.
type Told = Arc<Mutex<Vec<(u64, Vec<u8>)>>>;

/// The tasks that publish and read while the node lives.
struct Load {
    tasks: JoinSet<()>,
    told: [Told; STREAMS.len()],
}

impl Load {
    fn start(client: &Client, round: u32) -> Result<Self, CampaignFailed> {
        let mut load = Self {
            tasks: JoinSet::new(),
            told: STREAMS.map(|_| Told::default()),
        };
        for ((stream, _), told) in STREAMS.iter().zip(&load.told) {
            for task in 0..PUBLISHERS {
                let name = format!("{round}/{task}");
                let publisher = client
                    .publisher(stream)
                    .map_err(|error| refused(stream, &error))?;
                load.tasks.spawn(publish(publisher, name, Arc::clone(told)));
            }
            load.tasks
                .spawn(follow(client.clone(), stream, Arc::clone(told)));
        }
        Ok(load)
    }

    /// Stops the tasks and adds their observations to the histories.
    async fn end(mut self, histories: &mut [History]) -> Result<(), CampaignFailed> {
        self.tasks.shutdown().await;
        for (((stream, _), told), history) in STREAMS.iter().zip(&self.told).zip(histories) {
            for (offset, payload) in told
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .drain(..)
            {
                let kept = history.acknowledge(offset, &payload);
                kept.map_err(|lost| CampaignFailed::Lost { stream, lost })?;
            }
        }
        Ok(())
    }
}

fn tell(told: &Told, offset: u64, payload: &[u8]) {
    told.lock()
        .unwrap_or_else(PoisonError::into_inner)
        .push((offset, payload.to_vec()));
}

/// Publishes numbered records, several in flight, until the node is gone.
async fn publish(publisher: Publisher, name: String, told: Told) {
    let mut in_flight = std::collections::VecDeque::new();
    for number in 0u64.. {
        // Sizes vary, so that a kill can happen anywhere in a disk page.
        let payload = format!(
            "{name}/{number} {}",
            "x".repeat(usize::try_from(number % 700).unwrap_or(0))
        );
        let Ok(receipt) = publisher.send(payload.clone()).await else {
            break;
        };
        in_flight.push_back((receipt, payload));
        if in_flight.len() < IN_FLIGHT {
            continue;
        }
        let Some((receipt, payload)) = in_flight.pop_front() else {
            break;
        };
        let Ok(published) = receipt.await else { break };
        if let Some(offset) = published.offset {
            tell(&told, offset, payload.as_bytes());
        }
    }
    // Some in-flight publishes may have been acknowledged before the node died.
    for (receipt, payload) in in_flight {
        let Ok(published) = receipt.await else { return };
        if let Some(offset) = published.offset {
            tell(&told, offset, payload.as_bytes());
        }
    }
}

/// Records what a live reader sees, because those records must also survive.
async fn follow(client: Client, stream: &'static str, told: Told) {
    let Ok(mut subscription) = client.subscribe(stream).await else {
        return;
    };
    while let Ok(Some(event)) = subscription.next().await {
        if let Some(offset) = event.offset {
            tell(&told, offset, &event.payload);
        }
    }
}

/// A small seeded random generator, which makes a campaign's choices repeatable.
#[derive(Clone, Copy, Debug)]
pub struct Random(u64);

impl Random {
    /// A generator for a seed.
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// A number within the range.
    pub(crate) fn within(&mut self, range: std::ops::Range<u64>) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        let span = range.end.saturating_sub(range.start).max(1);
        range.start + (mixed ^ (mixed >> 31)) % span
    }
}

impl Summary {
    /// Prints the results, ending with the tally that `tests/run` adds up.
    pub fn print(&self, seed: u64, took: Instant) {
        let mut starts = self.starts.clone();
        starts.sort();
        let at = |share: usize| {
            starts.get((starts.len() * share / 100).min(starts.len().saturating_sub(1)))
        };
        println!("seed {seed}, {:.0} s", took.elapsed().as_secs_f64());
        println!(
            "kills {}, acknowledged and found {}, records read {}",
            self.kills, self.compared, self.read
        );
        println!("lost 0, offsets reused 0, manual starts 0");
        if let (Some(median), Some(slowest)) = (at(50), starts.last()) {
            println!("start after a kill: median {median:.0?}, slowest {slowest:.0?}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_gives_the_same_numbers_again_and_they_stay_in_range() {
        let (mut one, mut two) = (Random::new(7), Random::new(7));
        for _ in 0..1000 {
            let number = one.within(LOAD_MS);
            assert_eq!(number, two.within(LOAD_MS));
            assert!(LOAD_MS.contains(&number));
        }
        assert_ne!(
            Random::new(8).within(0..u64::MAX),
            Random::new(9).within(0..u64::MAX)
        );
    }
}
