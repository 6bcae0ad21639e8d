//! Reports what keeps brokers from freeing space: open transactions, and a store that refuses deletions.

use std::time::Duration;

use felix_meta::health::{StuckTransaction, StuckWork};

use super::{Findings, Status};
use crate::parse::{show_duration, show_size};

pub(super) fn check(broker: &str, stuck: &StuckWork, findings: &mut Findings) {
    for transaction in &stuck.transactions {
        check_transaction(transaction, findings);
    }
    if let Some(error) = &stuck.deletion_error {
        let detail = format!(
            "{broker} cannot delete records that should be gone from the store, below {error}"
        );
        let advice = "let the brokers delete objects in the store, or remove the objects' lock; they keep trying";
        findings.add(Status::Problem, "history", detail, advice);
    }
}

fn check_transaction(transaction: &StuckTransaction, findings: &mut Findings) {
    let StuckTransaction {
        stream,
        shard,
        producer,
        ..
    } = transaction;
    let age = show_duration(Duration::from_secs(transaction.open_seconds));
    let pinned = show_size(transaction.pinned_bytes);
    let detail = format!(
        "a transaction of producer {producer} has been open on shard {shard} of {stream} for {age}; readers wait for it, and it keeps {pinned} from being removed"
    );
    let mut parts = stream.splitn(3, '/');
    let [tenant, namespace, name] = [(); 3].map(|()| parts.next().unwrap_or_default());
    let stream = format!("{name} --tenant {tenant} --namespace {namespace}");
    let (status, advice) = match transaction.is_hanging {
        true => (
            Status::Problem,
            format!(
                "no coordinator will end it, and it may have committed on other shards; `felixctl transaction abort --hanging {stream}` discards its records here"
            ),
        ),
        false => (
            Status::Warning,
            format!(
                "`felixctl transaction ls --stream {stream}` shows its id; it ends at its timeout, or `felixctl transaction abort ID` discards its writes now"
            ),
        ),
    };
    findings.add(status, "transactions", detail, &advice);
}
