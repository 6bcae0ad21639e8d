//! Opens the history store that the catalogue names, watches its `owner`, and removes the objects of deleted streams.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use felix_controlplane_client::Api;
use felix_meta::http::HistoryReport;
use felix_meta::{Catalogue, HistoryStore};
use felix_model::Remedy;
use felix_store::{Keys, Reader, Store, stream_prefix};
use tokio::time::{sleep, timeout};

use crate::logs::stream::history::object_store::{ObjectStore, OpenStore};
use crate::operations::history::check;
use crate::operations::shared::BrokerContext;

/// How often `owner` is read, and deleted streams are looked for.
const INTERVAL: Duration = Duration::from_secs(5);

/// How soon a check that failed is repeated.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// How many objects of a deleted stream are removed at once.
const DELETES_IN_FLIGHT: usize = 16;

/// Runs until the broker stops.
pub(super) async fn run(shared: &BrokerContext, api: &Api, keys: &Keys) {
    let store = &shared.shards.store;
    let space = async {
        loop {
            let free_bytes = store.journal.space().available;
            store.remote.note_free_bytes(Instant::now(), free_bytes);
            sleep(INTERVAL).await;
        }
    };
    tokio::join!(
        follow(shared, &store.remote, api, keys),
        remove_deleted(shared, &store.remote, api),
        space
    );
}

async fn follow(shared: &BrokerContext, remote: &ObjectStore, api: &Api, keys: &Keys) {
    let mut changes = shared.names.follower().watch();
    let mut opened = None;
    let mut last_fault = None;
    loop {
        let named = changes.borrow_and_update().history_store().cloned();
        if let Some(named) = &named {
            let place = Some((named.url.clone(), named.owner.clone()));
            if opened != place || remote.reader().is_err() {
                remote.set(open(shared, named, keys));
                opened = place;
            }
            let writable = admit(shared, remote, api, named).await;
            let fault = writable.clone().err();
            remote.set_writable(writable);
            match &fault {
                Some(why) if last_fault.is_none() => {
                    tracing::error!(%why, "this broker cannot write to the history store");
                }
                None if last_fault.is_some() => tracing::info!("the history store works again"),
                Some(_) | None => {}
            }
            last_fault = fault;
        } else if opened.take().is_some() {
            let why = format!(
                "the catalogue no longer names the history store; to adopt it, {}",
                Remedy::AdoptStore { url: "URL" }
            );
            remote.set_writable(Err(why.clone()));
            last_fault = Some(why);
        }
        let is_failing = last_fault.is_some();
        let gauge = &shared.metrics.history_store_ready;
        gauge.set(f64::from(u8::from(!is_failing)));
        let changed = changes.wait_for(|catalogue| catalogue.history_store() != named.as_ref());
        let pause = if is_failing { RETRY_AFTER } else { INTERVAL };
        if timeout(pause, changed).await.is_ok_and(|it| it.is_err()) {
            return;
        }
    }
}

fn open(
    shared: &BrokerContext,
    named: &HistoryStore,
    keys: &Keys,
) -> Result<Arc<OpenStore>, String> {
    let store = Store::open_history(&named.url).map_err(|error| error.to_string())?;
    let store = store.with_keys(keys.clone());
    let reader = Reader::new(store.clone(), shared.config.history_cache_bytes);
    Ok(Arc::new(OpenStore {
        store,
        reader,
        owner: named.owner.clone(),
    }))
}

/// Checks that this broker may change the store. The catalogue must name a key before any object is encrypted with it.
async fn admit(
    shared: &BrokerContext,
    remote: &ObjectStore,
    api: &Api,
    named: &HistoryStore,
) -> Result<(), String> {
    let open = remote.reader()?;
    check(&open.store, named).await?;
    let key = open.store.keys().current();
    match key.filter(|key| !named.keys.contains(key)) {
        Some(key) => report(shared, api, &HistoryReport::UsesKey { key }).await,
        None => Ok(()),
    }
}

async fn report(shared: &BrokerContext, api: &Api, report: &HistoryReport) -> Result<(), String> {
    let reported = api.report_history(&shared.config.node_id, report).await;
    reported.map_err(|error| format!("cannot report to the control plane: {error}"))
}

/// Empties the prefixes of deleted streams. A prefix is reported only when a later pass still finds it empty, because a
/// leader's last upload may land after the deletion.
async fn remove_deleted(shared: &BrokerContext, remote: &ObjectStore, api: &Api) {
    let mut emptied_before = BTreeSet::new();
    loop {
        sleep(INTERVAL).await;
        let catalogue = shared.names.catalogue();
        if !is_first_broker(shared, &catalogue) || remote.writer().is_err() {
            continue;
        }
        let mut emptied = BTreeSet::new();
        for (stream, incarnation) in catalogue.deleted_with_history() {
            let prefix = stream_prefix(stream, *incarnation);
            let outcome = match remove(remote, &prefix).await {
                Ok(0) if emptied_before.contains(&prefix) => {
                    let stream = stream.clone();
                    let incarnation = *incarnation;
                    let done = HistoryReport::Emptied {
                        stream,
                        incarnation,
                    };
                    report(shared, api, &done).await
                }
                removed => removed.map(drop),
            };
            match outcome {
                Ok(()) => emptied.extend([prefix]),
                Err(error) => {
                    tracing::warn!(%prefix, %error, "failed to remove a deleted stream's history");
                }
            }
        }
        emptied_before = emptied;
    }
}

/// Whether this is the live broker with the lowest id.
fn is_first_broker(shared: &BrokerContext, catalogue: &Catalogue) -> bool {
    let mut brokers = catalogue.cluster().brokers();
    let first = brokers.find(|broker| broker.is_live());
    first.is_none_or(|first| first.spec.node_id.as_str() == shared.config.node_id)
}

/// Deletes every object below a prefix, and returns how many there were.
async fn remove(remote: &ObjectStore, prefix: &str) -> Result<usize, String> {
    let listed = remote.writer()?.store.list(prefix).await;
    let objects = listed.map_err(|error| error.to_string())?;
    let mut refusal = None;
    for batch in objects.chunks(DELETES_IN_FLIGHT) {
        let names = batch.iter().map(|object| object.name.clone());
        let deleted = remote.writer()?.delete_all(names).await;
        refusal = deleted
            .map_err(|error| error.to_string())?
            .refusal
            .or(refusal);
    }
    remote.note_deletion(prefix, refusal);
    Ok(objects.len())
}
