//! Checks the history store through every broker.

use felix_client::Client;
use felix_client::raw::{HistoryChecked, HistoryDiagnosed, ObjectFault, ShardHistory};
use felix_meta::health::{Names, Reason};
use felix_model::Remedy;

use super::shards::{awaits_shares, has_full_disk};
use super::{Findings, Status};
use crate::api::Api;
use crate::commands::history::{
    check_brokers, describe_left_out, faults, is_behind, overview, show_time_left,
};
use crate::exit::Exit;
use crate::output::counted;
use crate::parse::show_size;

const CHECK: &str = "history";

const REPAIR_OBJECT: &str = "if the error lasts, repair the broker's access to the store. If the error names an object, the last resort is to move that object out of the store and run `felixctl history verify`; its records are then unreadable unless they are still on disk. Publishes are refused once the disk is full";

const UPLOAD_FIRST: &str = "first repair the history store, because uploads free the disk and a lower retention deletes records; or grow the disk";

/// Adds no finding if no store is named.
pub(super) async fn check(api: &Api, client: &Client, findings: &mut Findings) {
    let overview = match overview(api).await {
        Ok(overview) => overview,
        // A missing permission is already reported for the cluster.
        Err(failure) if failure.exit == Exit::Refused => return,
        Err(failure) => return findings.add(Status::Problem, CHECK, failure.message, "try again"),
    };
    let Some(store) = overview.store else { return };
    let advice = "use a context that reaches every broker and has node.view on the cluster";
    let Some(brokers) = findings.expect(CHECK, check_brokers(client, true).await, advice) else {
        return;
    };
    let diagnoses = faults::diagnose(client, &brokers).await;
    let Some(diagnoses) = findings.expect(CHECK, diagnoses, advice) else {
        return;
    };
    for (broker, diagnosis) in brokers.iter().zip(&diagnoses) {
        check_broker(broker, diagnosis, findings);
    }
    let mut own = findings.0.iter().filter(|it| it.check == CHECK);
    let is_failing = own.any(|it| it.status == Status::Problem);
    if is_failing && brokers.iter().any(|it| it.waiting_bytes > 0) {
        for finding in &mut findings.0 {
            let remedy = finding.reason.map(|it| it.remedy(Names::default()));
            if matches!(remedy, Some(Remedy::FreeSpace | Remedy::AddSpace)) {
                finding.advice = Some(UPLOAD_FIRST.to_owned());
            }
        }
    }
    // The sizes come from the shards' leaders, and there are none while a share is missing.
    let has_finding = findings.0.iter().any(|it| it.check == CHECK);
    if !has_finding && !awaits_shares(findings) {
        let sum = |bytes: fn(&HistoryChecked) -> u64| show_size(brokers.iter().map(bytes).sum());
        let remote = sum(|it| it.remote_bytes);
        let waiting = sum(|it| it.waiting_bytes);
        let url = &store.url;
        let local = sum(|it| it.local_bytes);
        let mut detail = format!(
            "{url} holds {remote}, and the leaders' disks {local}; {waiting} waits for upload"
        );
        if overview.deleted_streams > 0 {
            let deleted = counted(overview.deleted_streams, "deleted stream");
            detail += &format!("; {deleted} still to remove");
        }
        // A failure to list the brokers is already reported for the cluster.
        if let Ok(Some(left_out)) = describe_left_out(api).await {
            let advice = "start or replace the brokers that are down";
            findings.add(
                Status::Warning,
                CHECK,
                format!("{detail}; {left_out}"),
                advice,
            );
        } else {
            findings.add(Status::Ok, CHECK, detail, "");
        }
    }
}

fn check_broker(broker: &HistoryChecked, diagnosis: &HistoryDiagnosed, findings: &mut Findings) {
    let name = &broker.broker;
    let mut backlog = format!("{} waits for upload", show_size(broker.waiting_bytes));
    if let Some(seconds) = broker.seconds_left
        && !has_full_disk(name.as_str(), findings)
    {
        let left = show_time_left(seconds);
        backlog +=
            &format!("; at the recent rate of all writes to its disk, that is full in {left}");
    }
    // The error of a damaged shard says nothing about the store. That shard gets a finding of its own.
    let failing = broker.troubled.iter().find_map(|shard| {
        let is_intact = shard.damaged.is_empty();
        shard.error.filter(|_| is_intact)
    });
    if let Some(fault) = broker.fault.as_ref().or(failing.as_ref()) {
        let what = match broker.fault {
            Some(_) => "cannot use the store",
            None => "reaches the store, but a shard has failed",
        };
        let detail = format!("{name} {what}: {fault}; {backlog}");
        if diagnosis.lacks_key {
            findings.add_known(Status::Problem, CHECK, detail, Reason::HistoryKeyMissing);
        } else if broker.fault.is_some() {
            findings.add_known(Status::Problem, CHECK, detail, Reason::StoreFailing);
        } else {
            // With a backlog it can be why disks fill, and is then listed before them.
            let reason = (broker.waiting_bytes > 0).then_some(Reason::StoreFailing);
            findings.add_with_reason(Status::Problem, CHECK, detail, REPAIR_OBJECT, reason);
        }
    } else if is_behind(broker) {
        let detail = format!("{name} uploads too slowly: {backlog}");
        let advice = "check the bandwidth to the store, or add brokers";
        findings.add(Status::Warning, CHECK, detail, advice);
    }
    for shard in broker.troubled.iter() {
        let mut damaged = diagnosis.damaged.iter();
        let first = damaged.find(|it| it.stream == shard.stream && it.shard == shard.shard);
        check_shard(&shard, first.map(|it| it.fault), findings);
    }
    for prefix in broker.unknown.iter() {
        let detail = format!("{prefix} in the store belongs to no stream");
        let advice = "Felix leaves it alone; delete it unless it holds a backup, another store, or records that a restored control plane has forgotten";
        findings.add(Status::Warning, CHECK, detail, advice);
    }
}

fn check_shard(shard: &ShardHistory, fault: Option<ObjectFault>, findings: &mut Findings) {
    let mut parts = shard.stream.as_str().splitn(3, '/');
    let tenant = parts.next().unwrap_or_default();
    let namespace = parts.next().unwrap_or_default();
    let name = parts.next().unwrap_or_default();
    let stream = format!("{name} --tenant {tenant} --namespace {namespace}");
    let subject = &shard.stream;
    let index = shard.shard;
    if let Some(fault) = fault {
        let problem = format!("{fault} is missing or damaged");
        let mut detail = match shard.local_start > shard.start {
            true => format!(
                "readers of shard {index} of {subject} stop unless its leader still has the records in memory, because {problem}"
            ),
            false => format!(
                "shard {index} of {subject} keeps its records on disk, because {problem}; a lost piece is usually uploaded again within a minute"
            ),
        };
        if let Some(error) = &shard.error {
            detail += &format!("; the shard also reports: {error}");
        }
        let remedy = match fault.key.is_some() {
            true => "put the key back into `history_key_file`, restart the brokers",
            false => "put the object back",
        };
        let advice = format!(
            "{remedy} and run `felixctl history verify {stream}`, or export what `felixctl read` still returns and give up its records with `felixctl history skip {stream} --shard {index}`"
        );
        findings.add(Status::Problem, CHECK, detail, &advice);
    }
    if shard.paused != 0 {
        let detail = format!(
            "shard {index} of {subject} deletes nothing from the store, which may hold the only copy of lost records"
        );
        let advice = format!(
            "copy its objects if you want to keep them, then run `felixctl history resume {stream}`"
        );
        findings.add(Status::Warning, CHECK, detail, &advice);
    }
}

#[cfg(test)]
mod tests {
    use felix_meta::http::BrokerStatus;

    use super::*;
    use crate::commands::doctor::shards;

    #[test]
    fn no_time_is_predicted_for_a_disk_that_is_already_full() {
        let failing = HistoryChecked {
            broker: "one".into(),
            shards: 1,
            local_bytes: 9,
            remote_bytes: 0,
            waiting_bytes: 9,
            free_bytes: 1,
            troubled: Default::default(),
            unknown: Default::default(),
            fault: Some("the store is down".into()),
            seconds_left: Some(3),
        };
        let diagnosis = HistoryDiagnosed {
            broker: "one".into(),
            damaged: Default::default(),
            lacks_key: false,
        };
        let full = BrokerStatus {
            disk_full: Some(true),
            ..BrokerStatus::default()
        };
        for (check, predicts) in [("broker one", false), ("broker two", true)] {
            let mut findings = Findings::default();
            shards::check_disk(check, &full, &mut findings);
            check_broker(&failing, &diagnosis, &mut findings);
            assert_eq!(findings.0[1].detail.contains("full in"), predicts);
        }
    }
}
