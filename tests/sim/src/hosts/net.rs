//! Carries calls between hosts as TCP does: a lost packet is repeated after a pause, which doubles each time.

use std::collections::BTreeMap;
use std::future::pending;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::scenario::Fault;
use crate::random::Random;

/// Linux first repeats a packet after this long.
const REPEAT_DATA: Duration = Duration::from_millis(200);
const REPEAT_HANDSHAKE: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Net {
    pub(super) random: Mutex<Random>,
    /// The faults by sender and receiver.
    pub(super) faults: Mutex<BTreeMap<(u32, u32), Fault>>,
}

impl Net {
    /// Runs `work` on the other host. Returns `None` if its answer is not back in time.
    pub(super) async fn call<T>(
        &self,
        link: (u32, u32),
        limit: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        timeout(limit, self.round_trip(link, REPEAT_DATA, work))
            .await
            .ok()
    }

    /// Whether a connection opens in time.
    pub(super) async fn connect(&self, link: (u32, u32), limit: Duration) -> bool {
        timeout(limit, self.round_trip(link, REPEAT_HANDSHAKE, async {}))
            .await
            .is_ok()
    }

    /// Whether calls are delayed, and no packet is lost.
    pub(super) fn is_only_slow(&self, (from, to): (u32, u32)) -> bool {
        let faults = [self.fault(from, to), self.fault(to, from)];
        let mut faults = faults.iter().flatten().peekable();
        faults.peek().is_some() && faults.all(|it| matches!(it, Fault::Delayed { .. }))
    }

    async fn round_trip<T>(
        &self,
        (from, to): (u32, u32),
        repeat: Duration,
        work: impl Future<Output = T>,
    ) -> T {
        self.travel(self.fault(from, to), repeat).await;
        let answer = work.await;
        let back = self.fault(to, from).filter(|it| *it != Fault::Blocked);
        self.travel(back, repeat).await;
        answer
    }

    async fn travel(&self, fault: Option<Fault>, mut repeat: Duration) {
        match fault {
            None => sleep(Duration::from_millis(1)).await,
            Some(Fault::Cut | Fault::Blocked) => pending().await,
            Some(Fault::Delayed { ms }) => sleep(Duration::from_millis(ms)).await,
            Some(Fault::Lossy { percent }) => {
                while self.random.lock().percent(percent) {
                    sleep(repeat).await;
                    repeat *= 2;
                }
                sleep(Duration::from_millis(1)).await;
            }
        }
    }

    fn fault(&self, from: u32, to: u32) -> Option<Fault> {
        self.faults.lock().get(&(from, to)).copied()
    }
}
