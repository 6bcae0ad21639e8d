//! Routes cache and counter operations to their shards, and merges lists that span shards.

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use felix_engine::cache::{CacheAnswer, CacheOp, Found, LIST_MAX};
use felix_engine::keyed::Key;
use felix_model::{CacheId, Routing, ShardIndex};
use felix_wire::error::{Code, Failure, Retry};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::client::Client;
use super::counters;
use super::forward::{self, Leader};
use super::quotas::Cost;
use super::shared::Shared;
use super::submit::{self, Target, submit};
use crate::logs::cache::shard::{CacheActor, Request};
use crate::logs::cache::values::{Done, Outcome};
use crate::logs::cache::{CacheHandle, CacheSpec, Caches};

/// A request made of the operations that arrived together for one shard.
impl submit::Request for Vec<Request> {
    type Spec = CacheSpec;

    fn registry(shared: &Shared) -> &Arc<Caches> {
        &shared.caches
    }

    fn bytes(&self) -> usize {
        self.iter().map(bytes_of).sum::<usize>() + size_of_val(self.as_slice())
    }

    fn may_forward(&self) -> bool {
        true
    }

    async fn serve(self, to: Target<'_, CacheSpec>, actor: &Arc<CacheActor>) {
        if to.client.used.limits_counters() {
            return actor.ask(counters::admit(to.client, to.handle, actor, self));
        }
        actor.ask(self);
    }

    async fn forward(self, to: Target<'_, CacheSpec>, leader: Leader) {
        let spec = to.handle.spec();
        let names = [
            spec.id.tenant.as_str(),
            spec.id.namespace.as_str(),
            spec.id.cache.as_str(),
        ];
        for Request { op, done } in self {
            let ask = forward::cache::encode(op, to.shard);
            leader
                .call(names, ask, |reply| done(forward::cache::decode(reply)))
                .await;
        }
    }

    fn refuse(self, _: Target<'_, CacheSpec>, failure: Failure) {
        for request in self {
            (request.done)(Err(failure.clone()));
        }
    }
}

/// A single operation that is never forwarded to another broker.
impl submit::Request for Request {
    type Spec = CacheSpec;

    fn registry(shared: &Shared) -> &Arc<Caches> {
        &shared.caches
    }

    fn bytes(&self) -> usize {
        bytes_of(self) + size_of::<Self>()
    }

    async fn serve(self, _: Target<'_, CacheSpec>, actor: &Arc<CacheActor>) {
        actor.ask(vec![self]);
    }

    fn refuse(self, _: Target<'_, CacheSpec>, failure: Failure) {
        (self.done)(Err(failure));
    }
}

fn bytes_of(request: &Request) -> usize {
    match &request.op {
        CacheOp::Put { key, value, .. } => key.len() + value.len(),
        CacheOp::Add { key, id, .. } => key.len() + id.as_ref().map_or(0, Bytes::len),
        CacheOp::Get { key }
        | CacheOp::Delete { key, .. }
        | CacheOp::Sum { key }
        | CacheOp::DeleteCounter { key } => key.len(),
        CacheOp::List { prefix, after, .. } | CacheOp::ListCounters { prefix, after, .. } => {
            prefix.len() + after.as_ref().map_or(0, Bytes::len)
        }
    }
}

/// Collects the pages of one list request from its shards.
pub(crate) struct Gather(Mutex<Parts>);

struct Parts {
    pages: Vec<Outcome>,
    left: u32,
    limit: usize,
    value_bytes: u64,
    done: Option<Done>,
}

impl std::fmt::Debug for Gather {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Gather").finish_non_exhaustive()
    }
}

impl Gather {
    fn add(&self, outcome: Outcome) {
        let mut parts = self.0.lock();
        parts.pages.push(outcome);
        parts.left = parts.left.saturating_sub(1);
        if parts.left > 0 {
            return;
        }
        let Some(done) = parts.done.take() else {
            return;
        };
        let page = parts.merge();
        drop(parts);
        done(page);
    }
}

impl Parts {
    /// Merges the shards' pages into one.
    fn merge(&mut self) -> Outcome {
        if matches!(self.pages.first(), Some(Ok(CacheAnswer::Counters { .. }))) {
            return self.merge_counters();
        }
        let mut all: Vec<(Key, Found)> = Vec::new();
        let mut more = false;
        // The lowest key at which any shard's page ended. Above this key, rows from that shard may be missing.
        let mut upto: Option<Key> = None;
        for part in self.pages.drain(..) {
            if let CacheAnswer::Page {
                rows,
                more: others,
                upto: came,
                ..
            } = part?
            {
                all.extend(rows);
                more |= others;
                upto = match (upto, came) {
                    (Some(one), Some(two)) => Some(one.min(two)),
                    (one, two) => one.or(two),
                };
            }
        }
        if let Some(upto) = &upto {
            all.retain(|(key, _)| key <= upto);
        }
        all.sort_unstable_by(|(one, _), (two, _)| one.cmp(two));
        let with_values = self.value_bytes > 0;
        let mut bytes = 0;
        let fits = all.iter().take(self.limit).take_while(|(_, found)| {
            bytes += u64::from(found.length);
            !with_values || bytes <= self.value_bytes
        });
        let whole = fits.count().max(usize::from(self.limit > 0)).min(all.len());
        if all.len() > whole {
            all.truncate(whole);
            more = true;
            upto = all.last().map(|(key, _)| Key::clone(key));
        }
        Ok(CacheAnswer::Page {
            rows: all,
            more,
            upto,
            with_values,
        })
    }

    /// Merges the shards' pages of counters. Every shard sent either a full page or all of its
    /// rows, so the first `limit` merged rows have no gaps.
    fn merge_counters(&mut self) -> Outcome {
        let (mut all, mut more) = (Vec::new(), false);
        for part in self.pages.drain(..) {
            if let CacheAnswer::Counters { rows, more: others } = part? {
                all.extend(rows);
                more |= others;
            }
        }
        all.sort_unstable();
        more |= all.len() > self.limit;
        all.truncate(self.limit);
        Ok(CacheAnswer::Counters { rows: all, more })
    }
}

/// Runs one operation and waits for its outcome. It checks no permission; see
/// [`crate::operations::permissions::check_cache`].
pub(crate) async fn one(client: &Arc<Client>, handle: &Arc<CacheHandle>, op: CacheOp) -> Outcome {
    let (sender, receiver) = oneshot::channel();
    let shard = shard_of(&op, handle.spec().shards);
    let done: Done = Box::new(|outcome| drop(sender.send(outcome)));
    ask(client, handle, vec![(shard, Request { op, done })]).await;
    receiver.await.unwrap_or_else(|_| {
        Err(Failure::new(Code::Internal, "the shard did not answer")
            .with_retry(Retry::OutcomeUnknown))
    })
}

/// Submits operations to their shards, and opens the shards if needed. The operations for one shard form one batch, in
/// order. There is no order between shards. Returns once they are submitted, without waiting for answers.
pub(crate) async fn ask(
    client: &Arc<Client>,
    handle: &Arc<CacheHandle>,
    asked: Vec<(ShardIndex, Request)>,
) {
    let mut by_shard: Vec<(ShardIndex, Vec<Request>)> = Vec::new();
    for (shard, asked) in asked {
        match by_shard.iter_mut().find(|(held, _)| *held == shard) {
            Some((_, others)) => others.push(asked),
            None => by_shard.push((shard, vec![asked])),
        }
    }
    for (shard, asked) in by_shard {
        submit(
            Target {
                client,
                handle,
                shard,
            },
            asked,
        )
        .await;
    }
}

/// Like [`ask`], but fails with `not_leader` if another broker leads the shard. Forwarding would be unsafe, because
/// that broker may know a different incarnation of the cache than `handle`.
pub(crate) async fn ask_here(client: &Arc<Client>, handle: &Arc<CacheHandle>, request: Request) {
    let shard = shard_of(&request.op, handle.spec().shards);
    let to = Target {
        client,
        handle,
        shard,
    };
    submit(to, request).await;
}

/// The shards that a list covers.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Of {
    /// One shard.
    One(ShardIndex),
    /// All shards, merged.
    All,
}

/// Lists a cache's entries and passes the page to `done`. Clients resume after a page's last row,
/// so only the final page may be empty. If an earlier page is empty, this function requests the
/// next one instead.
pub(crate) async fn list(
    client: &Arc<Client>,
    handle: &Arc<CacheHandle>,
    (of, op): (Of, CacheOp),
    done: Done,
) {
    let (again, on) = (Arc::clone(client), Arc::clone(handle));
    let asked = op.clone();
    let done: Done = Box::new(move |outcome| match next_page_request(&outcome, asked) {
        Some(op) => {
            let runtime = again.shared.caches.runtime.clone();
            drop(runtime.spawn(async move { boxed_list(&again, &on, (of, op), done).await }));
        }
        None => done(outcome),
    });
    list_once(client, handle, (of, op), done).await;
}

fn boxed_list<'a>(
    client: &'a Arc<Client>,
    handle: &'a Arc<CacheHandle>,
    asked: (Of, CacheOp),
    done: Done,
) -> Pin<Box<dyn Future<Output = ()> + Send + 'a>> {
    Box::pin(list(client, handle, asked, done))
}

/// Returns the request for the next page, if this page is empty and not the last.
fn next_page_request(outcome: &Outcome, op: CacheOp) -> Option<CacheOp> {
    let Ok(CacheAnswer::Page {
        rows,
        more: true,
        upto: Some(upto),
        ..
    }) = outcome
    else {
        return None;
    };
    match op {
        CacheOp::List {
            prefix,
            limit,
            value_bytes,
            ..
        } if rows.is_empty() => Some(CacheOp::List {
            prefix,
            after: Some(Bytes::copy_from_slice(upto)),
            limit,
            value_bytes,
        }),
        CacheOp::List { .. }
        | CacheOp::Get { .. }
        | CacheOp::Put { .. }
        | CacheOp::Delete { .. }
        | CacheOp::Add { .. }
        | CacheOp::Sum { .. }
        | CacheOp::DeleteCounter { .. }
        | CacheOp::ListCounters { .. } => None,
    }
}

async fn list_once(
    client: &Arc<Client>,
    handle: &Arc<CacheHandle>,
    (of, op): (Of, CacheOp),
    done: Done,
) {
    let shards = match of {
        Of::One(shard) => shard.0..shard.0.saturating_add(1),
        Of::All => 0..handle.spec().shards,
    };
    let (limit, value_bytes) = match &op {
        CacheOp::List {
            limit, value_bytes, ..
        } => (*limit, *value_bytes),
        CacheOp::ListCounters { limit, .. } => (*limit, 0),
        CacheOp::Get { .. }
        | CacheOp::Put { .. }
        | CacheOp::Delete { .. }
        | CacheOp::Add { .. }
        | CacheOp::DeleteCounter { .. }
        | CacheOp::Sum { .. } => (0, 0),
    };
    let gather = Arc::new(Gather(Mutex::new(Parts {
        pages: Vec::new(),
        left: u32::try_from(shards.len()).unwrap_or(u32::MAX),
        limit: limit.min(LIST_MAX) as usize,
        value_bytes,
        done: Some(done),
    })));
    let asked = shards.map(|shard| {
        let gather = Arc::clone(&gather);
        let done: Done = Box::new(move |outcome| gather.add(outcome));
        let op = op.clone();
        (ShardIndex(shard), Request { op, done })
    });
    ask(client, handle, asked.collect()).await;
}

/// The shard of an operation's key. For a list it is shard 0.
pub(crate) fn shard_of(op: &CacheOp, shards: u32) -> ShardIndex {
    match op {
        CacheOp::Get { key }
        | CacheOp::Put { key, .. }
        | CacheOp::Delete { key, .. }
        | CacheOp::Add { key, .. }
        | CacheOp::DeleteCounter { key }
        | CacheOp::Sum { key } => shard_of_key(key, shards),
        CacheOp::List { .. } | CacheOp::ListCounters { .. } => ShardIndex(0),
    }
}

/// The shard of a key.
pub(crate) fn shard_of_key(key: &[u8], shards: u32) -> ShardIndex {
    Routing::Modulo.shard(Some(key), shards)
}

/// Charges an operation to the client's quotas. Reads are free, and deletes do not count against `cache_bytes`.
///
/// # Errors
/// `tenant_quota` or `quota_exceeded`, with a retry delay.
pub(crate) fn charge(client: &Client, id: &CacheId, op: &CacheOp) -> Result<(), Failure> {
    let Some(cost) = cost(op) else {
        return Ok(());
    };
    let by = client.user(id.namespace.as_str());
    let charged = client.used.write_to_cache(by, cost.bytes, cost.cache_bytes);
    charged.map_err(|exceeded| client.shared.exceeded(exceeded))
}

/// The quota cost of an operation. `None` for a read.
#[inline]
pub(crate) fn cost(op: &CacheOp) -> Option<Cost> {
    let (bytes, adds) = match op {
        CacheOp::Get { .. }
        | CacheOp::List { .. }
        | CacheOp::Sum { .. }
        | CacheOp::ListCounters { .. } => return None,
        CacheOp::Put { key, value, .. } => {
            let bytes = key.len() + value.len();
            (bytes, bytes)
        }
        CacheOp::Add { key, .. } => (key.len() + size_of::<i64>(), key.len()),
        CacheOp::Delete { key, .. } | CacheOp::DeleteCounter { key } => (key.len(), 0),
    };
    Some(Cost {
        bytes: bytes as u64,
        records: 1,
        cache_bytes: adds as u64,
    })
}

#[cfg(test)]
mod tests {
    use felix_model::{Offset, Record};

    use super::*;
    use crate::logs::cache::values::value_of;

    fn page(keys: &[&str], more: bool) -> Outcome {
        let found = Found {
            version: Offset(1),
            expires: None,
            length: 2,
            value: Some(Bytes::from_static(b"vv")),
        };
        let row = |key: &&str| (Key::from(key.as_bytes()), found.clone());
        Ok(CacheAnswer::Page {
            rows: keys.iter().map(row).collect(),
            more,
            upto: keys
                .last()
                .filter(|_| more)
                .map(|key| Key::from(key.as_bytes())),
            with_values: true,
        })
    }

    fn merged(limit: usize, value_bytes: u64, pages: Vec<Outcome>) -> (String, bool) {
        let mut parts = Parts {
            pages,
            left: 0,
            limit,
            value_bytes,
            done: None,
        };
        let Ok(CacheAnswer::Page { rows, more, .. }) = parts.merge() else {
            panic!("a page");
        };
        let keys = rows.iter().map(|(key, _)| String::from_utf8_lossy(key));
        (keys.collect::<Vec<_>>().concat(), more)
    }

    #[test]
    fn a_list_over_many_shards_is_merged_into_one_page() {
        let pages = || vec![page(&["b", "e"], false), page(&["a", "d"], false)];
        assert_eq!(merged(9, 0, pages()), ("abde".into(), false));
        assert_eq!(merged(3, 0, pages()), ("abd".into(), true));
        assert_eq!(merged(9, 5, pages()), ("ab".into(), true));
        assert_eq!(merged(9, 1, pages()), ("a".into(), true));
        assert_eq!(merged(9, 0, vec![page(&["a"], true)]), ("a".into(), true));
        assert_eq!(merged(9, 0, vec![]), (String::new(), false));
    }

    #[test]
    fn a_list_skips_no_key_when_the_shards_pages_end_at_different_keys() {
        // The first shard's page ends after `c`, so that shard may also have `d`.
        let pages = || vec![page(&["a", "c"], true), page(&["b", "e"], false)];
        assert_eq!(merged(9, 0, pages()), ("abc".into(), true));
        assert_eq!(merged(9, 4, pages()), ("ab".into(), true));
        let pages = vec![page(&["b", "x"], true), page(&["a", "c"], true)];
        assert_eq!(merged(9, 0, pages), ("abc".into(), true));
    }

    #[test]
    fn paging_through_skewed_shards_returns_every_key() {
        // The shards have values of different sizes, so their pages end at different keys.
        let held = |shard: usize| -> Vec<String> {
            let own = (0..60_usize).filter(|key| key % 3 == shard);
            own.map(|key| format!("{key:02}")).collect()
        };
        let bytes = [1_u64, 7, 40];
        let shard_page = |shard: usize, after: &str| {
            let mut left = 50;
            let keys = held(shard).into_iter().filter(|key| key.as_str() > after);
            let keys: Vec<String> = keys.collect();
            let fits = keys.iter().take_while(|_| {
                left -= bytes[shard] as i64;
                left >= 0
            });
            let fits: Vec<&str> = fits.map(String::as_str).collect();
            let more = fits.len() < keys.len();
            page(&fits, more)
        };
        let (mut seen, mut after) = (String::new(), String::new());
        loop {
            let pages = (0..3).map(|shard| shard_page(shard, &after)).collect();
            let (keys, more) = merged(7, 0, pages);
            seen += &keys;
            if !more {
                break;
            }
            after = keys[keys.len() - 2..].to_owned();
        }
        let all: String = (0..60).map(|key| format!("{key:02}")).collect();
        assert_eq!(seen, all);
    }

    #[test]
    fn a_page_without_rows_is_asked_for_again_from_where_it_ended() {
        let list = || CacheOp::List {
            prefix: Bytes::new(),
            after: Some(Bytes::from_static(b"a")),
            limit: 5,
            value_bytes: 0,
        };
        let Ok(CacheAnswer::Page { upto, .. }) = page(&["k"], true) else {
            panic!("a page");
        };
        let emptied = Ok(CacheAnswer::Page {
            rows: Vec::new(),
            more: true,
            upto,
            with_values: false,
        });
        let Some(CacheOp::List { after, .. }) = next_page_request(&emptied, list()) else {
            panic!("a list");
        };
        assert_eq!(after.as_deref(), Some(&b"k"[..]));
        assert_eq!(next_page_request(&page(&["k"], true), list()), None);
        assert_eq!(next_page_request(&page(&[], false), list()), None);
    }

    #[test]
    fn a_value_is_taken_only_from_a_record_of_its_key() {
        let record = |key: &'static [u8]| Record {
            offset: Offset(7),
            timestamp_ms: 0,
            key: Some(Bytes::from_static(key)),
            value: Some(Bytes::from_static(b"v")),
            headers: Default::default(),
            internal: Default::default(),
        };
        let value = value_of(record(b"k"), b"k").unwrap();
        assert_eq!(value.as_deref(), Some(&b"v"[..]));
        assert!(value_of(record(b"other"), b"k").is_err());
    }

    #[test]
    fn a_list_is_answered_only_after_its_last_shard_replies() {
        let (sender, mut receiver) = oneshot::channel();
        let gather = Gather(Mutex::new(Parts {
            pages: Vec::new(),
            left: 2,
            limit: 9,
            value_bytes: 0,
            done: Some(Box::new(move |outcome| drop(sender.send(outcome)))),
        }));
        gather.add(page(&["a"], false));
        assert!(receiver.try_recv().is_err());
        gather.add(Err(Failure::new(Code::Storage, "unreadable")));
        assert!(receiver.try_recv().unwrap().is_err());
    }
}
