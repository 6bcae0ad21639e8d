//! Names the streams whose retention waits for an operator's confirmation.

use std::collections::BTreeSet;

use felix_client::Client;
use felix_client::raw::{DescribedStream, RawDescribe};

use super::{Findings, Status};

/// Checks the context's tenant. Each broker knows only the shards that it leads, so all are asked.
pub(super) async fn check(client: &Client, findings: &mut Findings) {
    // A single node has no topology.
    let brokers = client.topology().await.unwrap_or_default();
    let others = brokers.iter().map(|broker| client.raw().at(&broker.addr));
    let mut suspended = BTreeSet::new();
    for raw in others.flatten().chain([client.raw()]) {
        let all = RawDescribe {
            streams: None,
            want_shards: false,
        };
        match raw.describe(all).await {
            Ok(described) => suspended.extend(
                (described.streams.iter())
                    .filter(|stream| stream.is(DescribedStream::RETENTION_SUSPENDED))
                    .map(|it| {
                        (
                            it.namespace.as_str().to_owned(),
                            it.stream.as_str().to_owned(),
                        )
                    }),
            ),
            Err(error) => {
                let detail = format!("a broker's streams were not checked: {error}");
                let advice = "run `felixctl doctor` again once every broker answers";
                findings.add(Status::Warning, "retention", detail, advice);
            }
        }
    }
    let first = match brokers.is_empty() {
        true => "",
        false => "run `felixctl cluster finalize` once every broker is upgraded; then, ",
    };
    for (namespace, stream) in suspended {
        let detail = format!(
            "stream {namespace}/{stream} keeps every record, because it has commits from an older release"
        );
        let advice = format!(
            "{first}to remove its old events and keep its state, run \
             `felixctl stream set {stream} --namespace {namespace} --retention-covers-commits`"
        );
        findings.add(Status::Warning, "retention", detail, &advice);
    }
}
