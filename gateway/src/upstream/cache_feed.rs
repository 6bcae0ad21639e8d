//! Reads a cache into a feed (one watch that browsers share). The feed keeps the entries, so a browser that
//! joins later causes no extra reads at the broker.
//!
//! When the feed switches to another browser's token, it loads the entries again and reports the differences as changes.
//! Of several changes to one key during the switch, only the last is reported.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::ws::Utf8Bytes;
use bytes::Bytes;
use felix_client::{Cache, Change, WatchSignal};

use super::feed::{Feed, FeedState, Source, Stopped};
use super::ring::{End, RingRead, Weighed};
use crate::limits::WATCHED_BYTES_MAX;
use crate::session::answer::{Base64, CacheEntry, ServerMessage};

/// Names a cache.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct CacheKey {
    pub(crate) namespace: String,
    /// The cache's name as browsers know it. Each encoded change contains this name.
    pub(crate) alias: String,
    pub(crate) name: String,
}

impl Source for CacheKey {
    type Handle = Cache;
    type Item = EncodedChange;
    /// The cache's entries, or `None` until they are loaded.
    type Snapshot = Option<Values>;
}

/// A `cache_change` message, encoded once for all browsers.
#[derive(Debug)]
pub(crate) struct EncodedChange(pub(super) Utf8Bytes);

impl Weighed for EncodedChange {
    fn bytes(&self) -> usize {
        self.0.len()
    }
}

/// A key's value, or its deletion.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Entry {
    key: String,
    value: Option<Bytes>,
    /// Shard and offset together are the entry's version.
    shard: u32,
    offset: u64,
    expires_at_ms: Option<u64>,
}

impl From<Change> for Entry {
    fn from(change: Change) -> Self {
        Self {
            key: change.key,
            value: change.value,
            shard: change.shard,
            offset: change.offset,
            expires_at_ms: change.expires_at_ms,
        }
    }
}

/// The entries of a cache.
#[derive(Debug, Default)]
pub(crate) struct Values {
    held: BTreeMap<String, Entry>,
    bytes: usize,
}

impl Feed<CacheKey> {
    /// Replaces the entries, and reports the differences as changes.
    fn load(&self, fresh: Values) {
        let mut state = self.state.lock();
        let changes = state.snapshot.take().map(|old| old.changes_to(&fresh));
        state.snapshot = Some(fresh);
        let changes = changes.into_iter().flatten();
        state.ring.push(changes.map(|one| self.encode(one)), None);
    }

    fn change(&self, entry: Entry) -> Result<(), TooLarge> {
        let change = self.encode(entry.clone());
        let mut state = self.state.lock();
        if let Some(values) = &mut state.snapshot {
            values.apply(entry)?;
        }
        state.ring.push([change], None);
        Ok(())
    }

    fn encode(&self, entry: Entry) -> Arc<EncodedChange> {
        let answer = ServerMessage::CacheChange {
            cache: self.source.alias.clone(),
            expires_in_ms: entry.expires_in(),
            payload: entry.value.map(Base64),
            key: entry.key,
        };
        Arc::new(EncodedChange(answer.to_text().into()))
    }
}

/// Returns the cache's entries, or `None` while they are still loading. Advances `position` past the changes that
/// the entries already reflect.
pub(super) fn entries(
    state: &FeedState<CacheKey>,
    position: &mut u64,
) -> Option<Result<Vec<CacheEntry>, End>> {
    *position = state.ring.tail();
    match (&state.snapshot, state.ring.take(position, 1)) {
        (Some(values), _) => Some(Ok(values.entries())),
        (None, Some(RingRead::End(end))) => Some(Err(end)),
        (None, _) => None,
    }
}

/// The cache is too large to send to a browser in one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cache holds more than {WATCHED_BYTES_MAX} bytes, which is more than a browser can watch"
)]
struct TooLarge;

impl Entry {
    fn deleted(&self) -> Self {
        Self {
            value: None,
            ..self.clone()
        }
    }

    fn bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }

    fn expires_in(&self) -> Option<u64> {
        let at = self.value.as_ref().and(self.expires_at_ms)?;
        Some(at.saturating_sub(crate::identity::now().0))
    }
}

impl Values {
    fn apply(&mut self, entry: Entry) -> Result<(), TooLarge> {
        let before = match entry.value {
            Some(_) => {
                self.bytes += entry.bytes();
                self.held.insert(entry.key.clone(), entry)
            }
            None => self.held.remove(&entry.key),
        };
        self.bytes -= before.as_ref().map_or(0, Entry::bytes);
        match self.bytes <= WATCHED_BYTES_MAX {
            true => Ok(()),
            false => Err(TooLarge),
        }
    }

    /// Forgets a shard's entries, because the broker is about to send them again.
    fn drop_shard(&mut self, shard: u32) {
        self.held.retain(|_, one| one.shard != shard);
        self.bytes = self.held.values().map(Entry::bytes).sum();
    }

    /// The changes that turn these entries into `fresh`.
    fn changes_to(&self, fresh: &Self) -> Vec<Entry> {
        let gone = |old: &&Entry| !fresh.held.contains_key(&old.key);
        let deleted = self.held.values().filter(gone).map(Entry::deleted);
        // Compare whole entries, not just versions, because a truncated or recreated log reuses versions for other
        // values.
        let differs = |new: &&Entry| self.held.get(&new.key) != Some(*new);
        let written = fresh.held.values().filter(differs);
        deleted.chain(written.cloned()).collect()
    }

    /// Lists the entries. An expired one is left out, even if its deletion has not arrived yet.
    fn entries(&self) -> Vec<CacheEntry> {
        let now = crate::identity::now().0;
        let stands = |held: &&Entry| held.expires_at_ms.is_none_or(|at| now < at);
        let entry = |held: &Entry| {
            Some(CacheEntry {
                expires_in_ms: held.expires_in(),
                payload: Base64(held.value.clone()?),
                key: held.key.clone(),
            })
        };
        self.held
            .values()
            .filter(stands)
            .filter_map(entry)
            .collect()
    }
}

/// Loads the entries of every shard, and then forwards each change to the feed.
pub(super) async fn read(feed: Arc<Feed<CacheKey>>, cache: Cache) -> Stopped {
    let mut watch = match cache.watch_prefix("").retained().await {
        Ok(watch) => watch,
        Err(failed) => return Stopped::Failed(failed),
    };
    let mut loading = Some(Values::default());
    let why = loop {
        let signal = match watch.next_signal().await {
            Ok(Some(signal)) => signal,
            Ok(None) => break "the cache was deleted".to_owned(),
            Err(failed) => return Stopped::Failed(failed),
        };
        let mut applied = Ok(());
        match (signal, &mut loading) {
            (WatchSignal::Change(change), Some(values)) => applied = values.apply(change.into()),
            (WatchSignal::Change(change), None) => applied = feed.change(change.into()),
            (WatchSignal::Resnapshot { shard }, Some(values)) => values.drop_shard(shard),
            (WatchSignal::Resnapshot { .. }, None) => return Stopped::Restart,
            (WatchSignal::CaughtUp { .. }, Some(values)) => {
                feed.load(std::mem::take(values));
                loading = None;
            }
            _ => {}
        }
        if let Err(too_large) = applied {
            break too_large.to_string();
        }
    };
    Stopped::Ended(End::Over { why })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(key: &str, offset: u64, value: Option<&'static str>) -> Entry {
        Entry {
            key: key.to_owned(),
            value: value.map(|text| Bytes::from_static(text.as_bytes())),
            shard: 0,
            offset,
            expires_at_ms: None,
        }
    }

    fn values(entries: &[Entry]) -> Values {
        let mut values = Values::default();
        for entry in entries {
            values.apply(entry.clone()).unwrap();
        }
        values
    }

    fn feed() -> Feed<CacheKey> {
        let key = CacheKey {
            namespace: "default".into(),
            alias: "presence".into(),
            name: "board-7-presence".into(),
        };
        Feed::new(key, None)
    }

    fn keys(feed: &Feed<CacheKey>, position: &mut u64) -> Option<Vec<String>> {
        let found = entries(&feed.state.lock(), position)?.unwrap();
        Some(found.into_iter().map(|entry| entry.key).collect())
    }

    fn changes(feed: &Feed<CacheKey>, position: &mut u64) -> Vec<String> {
        let show = |change: &Arc<EncodedChange>| {
            let json: serde_json::Value = serde_json::from_str(&change.0).unwrap();
            format!("{}={}", json["key"].as_str().unwrap(), json["payload"])
        };
        let taken = feed.state.lock().ring.take(position, 9);
        match taken {
            Some(RingRead::Events(changes)) => changes.iter().map(show).collect(),
            None => Vec::new(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_new_reader_gets_the_entries_once_and_then_the_changes() {
        let feed = feed();
        let (mut early, mut late) = (0, 0);
        assert_eq!(keys(&feed, &mut early), None);
        feed.load(values(&[entry("a", 1, Some("1"))]));
        assert_eq!(keys(&feed, &mut early).unwrap(), ["a"]);
        assert!(changes(&feed, &mut early).is_empty());
        feed.change(entry("b", 2, Some("2"))).unwrap();
        assert_eq!(keys(&feed, &mut late).unwrap(), ["a", "b"]);
        feed.change(entry("a", 3, None)).unwrap();
        assert_eq!(changes(&feed, &mut early), [r#"b="Mg==""#, "a=null"]);
        assert_eq!(changes(&feed, &mut late), ["a=null"]);
        assert!(changes(&feed, &mut late).is_empty());
    }

    #[test]
    fn a_new_reader_gets_no_expired_entries() {
        let expired = Entry {
            expires_at_ms: Some(1),
            ..entry("a", 1, Some("1"))
        };
        let lasting = Entry {
            expires_at_ms: Some(u64::MAX),
            ..entry("b", 2, Some("2"))
        };
        let told = values(&[expired, lasting]).entries();
        assert_eq!(told.len(), 1);
        assert_eq!(told[0].key, "b");
    }

    #[test]
    fn a_reload_reports_only_the_differences() {
        let feed = feed();
        feed.load(values(&[
            entry("same", 1, Some("s")),
            entry("gone", 2, Some("g")),
            entry("newer", 3, Some("n")),
        ]));
        feed.load(values(&[
            entry("same", 1, Some("s")),
            entry("newer", 5, Some("m")),
            entry("fresh", 6, Some("f")),
        ]));
        assert_eq!(
            changes(&feed, &mut 0),
            ["gone=null", r#"fresh="Zg==""#, r#"newer="bQ==""#]
        );
    }

    #[test]
    fn a_new_value_under_a_reused_version_is_a_change() {
        let [old, new] = ["old", "new"].map(|value| [entry("k", 0, Some(value))]);
        assert_eq!(values(&old).changes_to(&values(&new)), new);
    }

    #[test]
    fn a_slow_reader_and_an_oversized_cache_are_reported() {
        let feed = feed();
        feed.load(Values::default());
        for offset in 0..=crate::limits::EVENTS_HELD_MAX as u64 {
            feed.change(entry("k", offset, Some("v"))).unwrap();
        }
        let taken = feed.state.lock().ring.take(&mut 0, 1);
        assert!(matches!(taken, Some(RingRead::Behind)));
        let mut values = Values::default();
        let large = |key: &str| Entry {
            value: Some(vec![0; WATCHED_BYTES_MAX / 2].into()),
            ..entry(key, 1, None)
        };
        values.apply(large("a")).unwrap();
        values.apply(large("a")).unwrap();
        assert_eq!(values.apply(large("b")), Err(TooLarge));
        values.apply(entry("b", 2, None)).unwrap();
        values.drop_shard(0);
        assert_eq!(values.bytes, 0);
    }
}
