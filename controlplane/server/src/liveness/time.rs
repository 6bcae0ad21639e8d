//! Makes a control plane without a broker in its process use the brokers' time while its own clock is far off.

use std::time::Duration;

use felix_process::clock::{CLUSTER_TIME, system_time, uptime};
use tokio::time::sleep;

use super::Heartbeats;
use crate::authority::Authority;
use crate::limits::{REPORT_AGE_MAX, REPORT_ROUND};

/// Reports take a while to arrive, so smaller differences prove nothing.
const TOLERANCE: Duration = REPORT_AGE_MAX.saturating_mul(2);

/// How long a time is kept without reports. A wrong one may have expired the tokens with which brokers would correct it.
const HOLD: Duration = Duration::from_secs(10 * 60);

/// Runs until it is dropped.
pub(crate) async fn follow_brokers(authority: &Authority, heartbeats: &Heartbeats) {
    let mut chosen = None;
    let mut reported_at = uptime();
    loop {
        sleep(REPORT_ROUND).await;
        let brokers = authority.catalogue().cluster().brokers().count();
        let Some(time) = majority(heartbeats.reports.times(), brokers) else {
            if uptime() > reported_at + HOLD && chosen.take().is_some() {
                CLUSTER_TIME.set_origin(None);
            }
            continue;
        };
        reported_at = uptime();
        let origin = time.saturating_sub(uptime());
        if agree(time, system_time()) {
            chosen = None;
        } else if chosen.is_none_or(|it| !agree(it, origin)) {
            let seconds_ahead = (system_time().as_secs_f64() - time.as_secs_f64()).round();
            tracing::warn!(
                reason = "clock_off",
                seconds_ahead,
                "set this machine's clock; until then it uses the brokers' time"
            );
            chosen = Some(origin);
        } else {
            // The quickest report is the most exact, and the time must not go back.
            chosen = chosen.max(Some(origin));
        }
        CLUSTER_TIME.set_origin(chosen);
    }
}

fn majority(mut times: Vec<Duration>, brokers: usize) -> Option<Duration> {
    times.sort_unstable();
    let median = *times.get(times.len() / 2)?;
    times.retain(|it| agree(*it, median));
    (2 * times.len() > brokers.max(2)).then_some(median)
}

fn agree(one: Duration, other: Duration) -> bool {
    one.abs_diff(other) <= TOLERANCE
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_needs_a_majority_of_several_brokers() {
        let times = [9000, 100, 101].map(Duration::from_secs).to_vec();
        assert_eq!(majority(times.clone(), 3), Some(Duration::from_secs(101)));
        assert_eq!(majority(times, 4), None);
        assert_eq!(majority(vec![Duration::ZERO], 1), None);
    }
}
