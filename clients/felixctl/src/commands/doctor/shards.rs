//! Runs the `shards` and `moves` checks, and checks the brokers' disks.

use felix_controlplane_client::routes;
use serde_json::Value;

use super::hosts::{is_unreachable, still_runs};
use super::{Findings, Status, text};
use crate::commands::App;
use crate::commands::shard::{admin_api, health_of};
use crate::output::counted;
use crate::parse::show_size;
use crate::settings::Settings;

/// The name of the check on shards. Scripts look for this name in the output, and treat the check as passed if it
/// reports no problems.
const SHARDS: &str = "shards";
const MOVES: &str = "moves";
const STREAMS_NAMED_MAX: usize = 5;
const DISK_FREE_PERCENT_MIN: u64 = 10;

const REPAIR_FIRST: &str = "repair the brokers named above; one that still runs has its data";
const RECONNECT_FIRST: &str = "reconnect the brokers named above, which probably have their data; if their disks are destroyed, see `felixctl shard promote --help`";
const DISK_FULL: &str = "its disk is full";
const NODE_FULL: &str = "writes are refused for lack of space";
const AWAITS_SHARES: &str = "it serves nothing until every share of the restored backup has joined";

pub(super) const FREE_SPACE: &str =
    "grow the disk, or run `felixctl stream set STREAM --retention-size SIZE`";

/// Shards that share a finding.
struct Group<'a> {
    status: Status,
    check: &'static str,
    state: String,
    reason: String,
    /// The advice for the first of the shards.
    advice: String,
    streams: Vec<&'a str>,
}

pub(super) fn check_shards(shards: &[Value], brokers: usize, findings: &mut Findings) {
    let mut groups: Vec<Group<'_>> = Vec::new();
    for shard in shards {
        let health = health_of(shard);
        let mut note = |status, check: &'static str, state: &str, reason: &str, advice: &str| {
            let name = text(shard, "/stream");
            let mut known = groups.iter_mut();
            match known.find(|it| it.check == check && it.state == state && it.reason == reason) {
                Some(group) => group.streams.push(name),
                None => groups.push(Group {
                    status,
                    check,
                    state: state.to_owned(),
                    reason: reason.to_owned(),
                    advice: advice.to_owned(),
                    streams: vec![name],
                }),
            }
        };
        let field = |pointer| text(&health, pointer);
        let state = field("/state");
        let stuck = field("/stuck/reason");
        let reason = field("/problem/reason");
        let advice = field("/problem/advice");
        let copies = health.get("copies").and_then(Value::as_array);
        let copies = copies.into_iter().flatten();
        let has_faulty_host = copies
            .clone()
            .any(|it| still_runs(text(it, "/broker"), findings));
        let mut down = copies
            .filter(|it| text(it, "/state") == "down")
            .map(|it| text(it, "/broker"));
        let advice = match field("/problem/code") {
            "no_majority" | "copy_down" if down.clone().any(|it| still_runs(it, findings)) => {
                REPAIR_FIRST
            }
            "copy_unreachable" | "copy_silent" if has_faulty_host => REPAIR_FIRST,
            "no_majority" if down.any(|it| is_unreachable(it, findings)) => RECONNECT_FIRST,
            _ => advice,
        };
        if !stuck.is_empty() {
            let mut advice = field("/stuck/advice").to_owned();
            // Suggest `shard cancel` only for a move. Other changes to the replica set cannot be cancelled.
            if !text(shard, "/move_reason").is_empty() {
                advice.push_str("; `felixctl shard cancel` cancels the move");
            }
            note(Status::Problem, MOVES, "stuck", stuck, &advice);
        }
        match field("/problem/code") {
            "old_release" => note(Status::Warning, SHARDS, state, reason, advice),
            "" if state == "changing" && stuck.is_empty() => {
                let advice = "wait; `felixctl shard ls` shows them";
                note(Status::Warning, SHARDS, "being copied", "", advice);
            }
            "" if health.get("wanted") == Some(&1.into()) && brokers >= 3 => {
                let advice = "if they are durable, run `felixctl stream set NAME --replication 3`, or `cache set`";
                note(Status::Warning, SHARDS, "with one copy", "", advice);
            }
            "" => {}
            _ => note(Status::Problem, SHARDS, state, reason, advice),
        }
    }
    if !shards.is_empty() && groups.iter().all(|group| group.check != SHARDS) {
        let detail = format!(
            "all {} shards are served and have all their copies",
            shards.len()
        );
        findings.add(Status::Ok, SHARDS, detail, "");
    }
    groups.sort_by_key(|group| {
        (
            group.status != Status::Problem,
            group.state != "unavailable",
        )
    });
    for mut group in groups {
        let count = counted(group.streams.len() as u64, "shard");
        group.streams.dedup();
        let unnamed = group.streams.len().saturating_sub(STREAMS_NAMED_MAX);
        group.streams.truncate(STREAMS_NAMED_MAX);
        let mut detail = format!("{count} {}, of {}", group.state, group.streams.join(", "));
        if unnamed > 0 {
            detail = format!("{detail} and {unnamed} more");
        }
        if !group.reason.is_empty() {
            detail = format!("{detail}: {}", group.reason);
        }
        findings.add(group.status, group.check, detail, &group.advice);
    }
}

/// Checks a live broker's disk and its drain.
pub(super) fn check_broker(check: &str, broker: &Value, findings: &mut Findings) {
    let number = |pointer| broker.pointer(pointer).and_then(Value::as_u64);
    let items = |pointer| broker.pointer(pointer).and_then(Value::as_array);
    let free = number("/node/status/disk/free_bytes").unwrap_or_default();
    let total = number("/node/status/disk/total_bytes").unwrap_or_default();
    let is_full = broker.pointer("/node/status/disk_full") == Some(&Value::Bool(true));
    // A broker reserves at most a quarter of its disk. So if it reports a full disk while a third is free, the cause is
    // something else, such as inodes or a quota.
    if is_full && free > total / 3 {
        let detail = format!("{DISK_FULL}, although {} is free", show_size(free));
        let advice = "check its inodes with `df -i`, and its quota";
        findings.add(Status::Problem, check, detail, advice);
    } else if is_full {
        findings.add(Status::Problem, check, DISK_FULL, FREE_SPACE);
    } else if free < total / 100 * DISK_FREE_PERCENT_MIN {
        let detail = format!("its disk has {} free", show_size(free));
        findings.add(Status::Warning, check, detail, FREE_SPACE);
    }
    let has_reason =
        |reason: &str| items("/placement/reasons").is_some_and(|it| it.contains(&reason.into()));
    if has_reason("waiting_for_shares") {
        let mut detail = AWAITS_SHARES.to_owned();
        if let Some(missing) = items("/placement/missing_shares") {
            let names: Vec<_> = missing.iter().map(|it| format!("share {it}")).collect();
            detail += &format!("; it waits for {}", names.join(", "));
        }
        let advice = "run `felixctl cluster restore --share` on the remaining machines; then join them, or start their brokers";
        findings.add(Status::Problem, check, detail, advice);
    } else if has_reason("waiting_for_data") {
        let detail =
            "it serves nothing until the broker that holds the existing streams has joined";
        let advice = "restart that broker with `peer_listen` set; if no broker holds any records, run `felixctl broker adopt NAME`";
        findings.add(Status::Problem, check, detail, advice);
    }
    for directory in items("/node/status/set_aside").into_iter().flatten() {
        findings.add(
            Status::Problem,
            check,
            format!("it cut acknowledged records from a log and set them aside in {}", text(directory, "")),
            "read them with `felix-broker inspect --records DIR`, publish again what you need, then delete the directory; a `group` log holds only positions and schedules",
        );
    }
    check_losses(check, broker.pointer("/node/status/losses"), findings);
    for obstacle in items("/placement/stuck").into_iter().flatten() {
        let name = text(broker, "/node/node_id");
        let detail = format!(
            "the drain of {name} is stuck: {}",
            text(obstacle, "/reason")
        );
        findings.add(Status::Problem, MOVES, detail, text(obstacle, "/advice"));
    }
}

/// Whether a broker was found waiting for a share of a restored backup.
pub(super) fn awaits_shares(findings: &Findings) -> bool {
    findings
        .0
        .iter()
        .any(|it| it.detail.starts_with(AWAITS_SHARES))
}

/// Whether the disk of this broker, or of the single node, was found full.
pub(super) fn has_full_disk(broker: &str, findings: &Findings) -> bool {
    let check = format!("broker {broker}");
    findings
        .0
        .iter()
        .any(|it| it.detail == NODE_FULL || (it.check == check && it.detail.starts_with(DISK_FULL)))
}

fn check_losses(check: &str, losses: Option<&Value>, findings: &mut Findings) {
    for loss in losses.and_then(Value::as_array).into_iter().flatten() {
        let advice = "publish again what you need, or restore a backup; then delete losses.txt in the broker's data directory";
        findings.add(Status::Problem, check, text(loss, ""), advice);
    }
}

/// Checks a standalone broker. It sends no reports to the control plane, so this asks its admin listener.
pub(super) async fn check_single_node(app: &App, settings: &Settings, findings: &mut Findings) {
    let listing = async { admin_api(app, settings)?.call(routes::broker_logs()).await };
    let listing = match listing.await {
        Ok(listing) => listing,
        Err(failure) => {
            let detail = format!("they were not checked: {}", failure.message);
            let advice = "give the broker's admin listener with --broker-admin-url";
            return findings.add(Status::Warning, SHARDS, detail, advice);
        }
    };
    let before = findings.0.len();
    if listing.get("disk_full") == Some(&Value::Bool(true)) {
        findings.add(Status::Problem, SHARDS, NODE_FULL, FREE_SPACE);
    }
    let logs = listing.get("shards").and_then(Value::as_array);
    for log in logs.into_iter().flatten() {
        let fault = text(log, "/detail");
        if text(log, "/state") == "corrupt" || fault.starts_with("group lane:") {
            let shard = log.get("shard").and_then(Value::as_u64).unwrap_or_default();
            let detail = format!(
                "shard {shard} of {} is damaged: {fault}",
                text(log, "/stream")
            );
            let advice = format!(
                "stop the broker, and replace {} with a backup, or move it out of the data \
                 directory to start the shard empty",
                text(log, "/directory").trim_end_matches("/data")
            );
            findings.add(Status::Problem, SHARDS, detail, &advice);
        }
    }
    if findings.0.len() == before {
        findings.add(Status::Ok, SHARDS, "all are served", "");
    }
    let problems = super::hosts::read(listing.get("problems"));
    super::hosts::report(text(&listing, "/node_id"), problems, findings);
    check_losses("losses", listing.get("losses"), findings);
    super::retention::check_logs(logs.map(Vec::as_slice).unwrap_or_default(), findings);
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_missing_shares_of_a_restore_are_named() {
        let mut findings = Findings::default();
        assert!(!awaits_shares(&findings));
        let placement = json!({ "reasons": ["waiting_for_shares"], "missing_shares": [2, 4] });
        check_broker(
            "broker one",
            &json!({ "placement": placement }),
            &mut findings,
        );
        assert!(findings.0[0].detail.ends_with("waits for share 2, share 4"));
        assert!(awaits_shares(&findings));
    }
}
