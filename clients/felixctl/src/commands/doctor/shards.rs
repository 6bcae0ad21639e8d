//! Runs the `shards` and `moves` checks, and checks the brokers' disks.

use felix_meta::health::{CopyState, Reason, ShardState};
use felix_meta::http::{
    AssignmentItem, BrokerItem, BrokerPlacement, BrokerStatus, CopyItem, Ineligible, ProblemItem,
};

use super::hosts::{is_unreachable, still_runs};
use super::{Findings, Status};
use crate::commands::shard::state_of;
use crate::output::counted;
use crate::parse::show_size;

/// The name of the check on shards. Scripts look for this name in the output, and treat the check as passed if it
/// reports no problems.
const SHARDS: &str = "shards";
const MOVES: &str = "moves";
const STREAMS_NAMED_MAX: usize = 5;
const DISK_FREE_PERCENT_MIN: u64 = 10;

const REPAIR_FIRST: &str = "repair the brokers named above; one that still runs has its data";
const RECONNECT_FIRST: &str = "reconnect the brokers named above, which probably have their data; if their disks are destroyed, see `felixctl shard promote --help`";
const DISK_FULL: &str = "its disk is full";
const AWAITS_SHARES: &str = "it serves nothing until every share of the restored backup has joined";

/// A finding about one shard, without the shard's name.
struct ShardFinding {
    status: Status,
    check: &'static str,
    state: &'static str,
    reason: Option<Reason>,
    /// The cause in words, if the state has one.
    cause: String,
    advice: String,
}

impl ShardFinding {
    fn warning(state: &'static str, advice: &str) -> Self {
        Self {
            status: Status::Warning,
            check: SHARDS,
            state,
            reason: None,
            cause: String::new(),
            advice: advice.to_owned(),
        }
    }

    fn is_like(&self, other: &Self) -> bool {
        self.check == other.check && self.state == other.state && self.cause == other.cause
    }
}

/// Shards that share a finding. It has the advice for the first of them.
struct Group<'a> {
    finding: ShardFinding,
    streams: Vec<&'a str>,
}

fn check_move(shard: &AssignmentItem) -> Option<ShardFinding> {
    let stuck = shard.health.as_ref()?.stuck.as_ref()?;
    let mut advice = stuck.advice.clone();
    // Suggest `shard cancel` only for a move. Other changes to the replica set cannot be cancelled.
    if shard.move_reason.is_some() {
        advice.push_str("; `felixctl shard cancel` cancels the move");
    }
    Some(ShardFinding {
        status: Status::Problem,
        check: MOVES,
        state: "stuck",
        reason: Some(Reason::from_code(&stuck.code)),
        cause: stuck.reason.clone(),
        advice,
    })
}

fn check_shard(
    shard: &AssignmentItem,
    brokers: usize,
    findings: &Findings,
) -> Option<ShardFinding> {
    let health = shard.health.as_ref();
    match state_of(shard) {
        (state, Some(problem)) => {
            let copies = health.map_or(&[][..], |health| &health.copies);
            Some(ShardFinding {
                status: Status::Problem,
                check: SHARDS,
                state: state.as_str(),
                reason: Some(Reason::from_code(&problem.code)),
                advice: advice_for(&problem, copies, findings).to_owned(),
                cause: problem.reason,
            })
        }
        (ShardState::Changing, None) if health.is_none_or(|health| health.stuck.is_none()) => {
            let advice = "wait; `felixctl shard ls` shows them";
            Some(ShardFinding::warning("being copied", advice))
        }
        (_, None) if health.is_some_and(|health| health.wanted == 1) && brokers >= 3 => {
            let advice = "if they are durable, run `felixctl stream set NAME --replication 3`, or `cache set`";
            Some(ShardFinding::warning("with one copy", advice))
        }
        (_, None) if health.is_some_and(|health| health.wanted == 2) && brokers >= 3 => {
            let advice = "run `felixctl stream set NAME --replication 3`, or `cache set`";
            Some(ShardFinding::warning("with two copies", advice))
        }
        (_, None) => None,
    }
}

pub(super) fn check_shards(shards: &[AssignmentItem], brokers: usize, findings: &mut Findings) {
    let mut groups: Vec<Group<'_>> = Vec::new();
    for shard in shards {
        let name = shard.key.stream.as_str();
        let found = [check_move(shard), check_shard(shard, brokers, findings)];
        for finding in found.into_iter().flatten() {
            match groups.iter_mut().find(|it| it.finding.is_like(&finding)) {
                Some(group) => group.streams.push(name),
                None => groups.push(Group {
                    finding,
                    streams: vec![name],
                }),
            }
        }
    }
    if !shards.is_empty() && groups.iter().all(|group| group.finding.check != SHARDS) {
        let detail = format!(
            "all {} shards are served and have all their copies",
            shards.len()
        );
        findings.add(Status::Ok, SHARDS, detail, "");
    }
    groups.sort_by_key(|group| {
        (
            group.finding.status != Status::Problem,
            group.finding.state != "unavailable",
        )
    });
    for Group {
        finding,
        mut streams,
    } in groups
    {
        let count = counted(streams.len() as u64, "shard");
        streams.dedup();
        let unnamed = streams.len().saturating_sub(STREAMS_NAMED_MAX);
        streams.truncate(STREAMS_NAMED_MAX);
        let mut detail = format!("{count} {}, of {}", finding.state, streams.join(", "));
        if unnamed > 0 {
            detail = format!("{detail} and {unnamed} more");
        }
        if !finding.cause.is_empty() {
            detail = format!("{detail}: {}", finding.cause);
        }
        findings.add_with_reason(
            finding.status,
            finding.check,
            detail,
            &finding.advice,
            finding.reason,
        );
    }
}

/// The control plane's advice, unless `doctor` has found the cause on a host.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "a host explains only these problems"
)]
fn advice_for<'a>(problem: &'a ProblemItem, copies: &[CopyItem], findings: &Findings) -> &'a str {
    let has_faulty_host = copies.iter().any(|it| still_runs(&it.broker, findings));
    let mut down = copies.iter().filter(|it| it.state == CopyState::Down);
    match Reason::from_code(&problem.code) {
        Reason::NoMajority | Reason::CopyDown
            if down.clone().any(|it| still_runs(&it.broker, findings)) =>
        {
            REPAIR_FIRST
        }
        Reason::CopyUnreachable | Reason::CopySilent if has_faulty_host => REPAIR_FIRST,
        Reason::NoMajority if down.any(|it| is_unreachable(&it.broker, findings)) => {
            RECONNECT_FIRST
        }
        _ => &problem.advice,
    }
}

/// Checks a live broker's disk and its drain.
pub(super) fn check_broker(check: &str, broker: &BrokerItem, findings: &mut Findings) {
    let status = &broker.node.status;
    check_disk(check, status, findings);
    check_waiting(check, &broker.placement, findings);
    for directory in status.set_aside.iter().flatten() {
        findings.add(
            Status::Problem,
            check,
            format!("it cut acknowledged records from a log and set them aside in {directory}"),
            "read them with `felix-broker inspect --records DIR`, publish again what you need, then delete the directory; a `group` log holds only positions and schedules",
        );
    }
    check_losses(
        check,
        status.losses.as_deref().unwrap_or_default(),
        findings,
    );
    for obstacle in &broker.placement.stuck {
        let problem = &obstacle.problem;
        let detail = format!(
            "the drain of {} is stuck: {}",
            broker.name(),
            problem.reason
        );
        let reason = Some(Reason::from_code(&problem.code));
        findings.add_with_reason(Status::Problem, MOVES, detail, &problem.advice, reason);
    }
}

pub(super) fn check_disk(check: &str, status: &BrokerStatus, findings: &mut Findings) {
    let free = status.disk.map_or(0, |disk| disk.free_bytes);
    let total = status.disk.map_or(0, |disk| disk.total_bytes);
    let is_full = status.disk_full == Some(true);
    // A broker reserves at most a quarter of its disk. So if it reports a full disk while a third is free, the cause is
    // something else, such as inodes or a quota.
    if is_full && free > total / 3 {
        let detail = format!("{DISK_FULL}, although {} is free", show_size(free));
        findings.add_known(Status::Problem, check, detail, Reason::InodesOrQuota);
    } else if is_full {
        findings.add_known(Status::Problem, check, DISK_FULL, Reason::BrokerFull);
    } else if free < total / 100 * DISK_FREE_PERCENT_MIN {
        let detail = format!("its disk has {} free", show_size(free));
        findings.add_known(Status::Problem, check, detail, Reason::DiskLow);
    }
}

/// Checks whether the cluster waits for a broker with data.
fn check_waiting(check: &str, placement: &BrokerPlacement, findings: &mut Findings) {
    if placement.reasons.contains(&Ineligible::WaitingForShares) {
        let mut detail = AWAITS_SHARES.to_owned();
        let missing = placement.missing_shares.iter();
        let names: Vec<_> = missing.map(|it| format!("share {it}")).collect();
        if !names.is_empty() {
            detail += &format!("; it waits for {}", names.join(", "));
        }
        findings.add_known(Status::Problem, check, detail, Reason::AwaitsShares);
    } else if placement.reasons.contains(&Ineligible::WaitingForData) {
        let detail =
            "it serves nothing until the broker that holds the existing streams has joined";
        let advice =
            "start that broker; if no broker holds any records, run `felixctl broker adopt NAME`";
        findings.add(Status::Problem, check, detail, advice);
    }
}

/// Whether a broker was found waiting for a share of a restored backup.
pub(super) fn awaits_shares(findings: &Findings) -> bool {
    findings
        .0
        .iter()
        .any(|it| it.reason == Some(Reason::AwaitsShares))
}

/// Whether the disk of this broker was found full.
pub(super) fn has_full_disk(broker: &str, findings: &Findings) -> bool {
    let check = format!("broker {broker}");
    findings.0.iter().any(|finding| {
        matches!(
            finding.reason,
            Some(Reason::BrokerFull | Reason::InodesOrQuota)
        ) && finding.check == check
    })
}

fn check_losses(check: &str, losses: &[String], findings: &mut Findings) {
    for loss in losses {
        let advice = "publish again what you need, or restore a backup; then delete losses.txt in the broker's data directory";
        findings.add(Status::Problem, check, loss, advice);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_missing_shares_of_a_restore_are_named() {
        let mut findings = Findings::default();
        assert!(!awaits_shares(&findings));
        let placement = BrokerPlacement {
            reasons: vec![Ineligible::WaitingForShares],
            missing_shares: vec![2, 4],
            ..BrokerPlacement::default()
        };
        check_waiting("broker one", &placement, &mut findings);
        assert!(findings.0[0].detail.ends_with("waits for share 2, share 4"));
        assert!(awaits_shares(&findings));
    }
}
