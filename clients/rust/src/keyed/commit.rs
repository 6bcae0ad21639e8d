//! Commits an event together with changes to an entity's state, and reads that state.

use std::future::{Future, IntoFuture};
use std::pin::Pin;

use bytes::Bytes;
use felix_model::forms::numbered_key;
use felix_wire::extension::requests::{
    self as wire, Change, List, Precondition, Reply, StateGet, StateList, Text,
};
use felix_wire::publish::Names;
use parking_lot::Mutex;

use super::oversized;
use crate::calls::{CallOptions, Repeat};
use crate::client::Client;
use crate::error::{CallFailed, CommitFailed};

/// The slots that no commit in flight holds, each with its next sequence. They make up the missing idempotency keys.
#[derive(Debug, Default)]
pub(crate) struct CommitSlots(Mutex<Vec<(u64, u64)>>);

/// A commit being built. Await it to send it. Made by [`Client::commit`].
#[derive(Clone, Debug)]
#[must_use = "a commit is sent when this is awaited"]
pub struct Commit {
    client: Client,
    stream: String,
    entity: Bytes,
    event: Bytes,
    changes: Vec<Change>,
    expected_offset: Option<u64>,
    preconditions: Vec<Precondition>,
    shard: Option<u32>,
    once: Option<Bytes>,
}

/// The result of a successful commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Committed {
    /// The record's offset, which is also the version of the keys that it wrote.
    pub offset: u64,
    /// Whether an earlier commit with the same idempotency key had already been applied.
    pub repeated: bool,
}

/// The state of one entity. Made by [`Client::state`].
#[derive(Clone, Debug)]
pub struct State {
    client: Client,
    names: Names,
    entity: Bytes,
    shard: Option<u32>,
}

/// One key of an entity's state.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StateEntry {
    /// The key.
    pub key: String,
    /// The value.
    pub value: Bytes,
    /// Offset of the commit that wrote it. It is never `None`.
    pub version: Option<u64>,
}

/// The result of reading one key of an entity's state.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StateRead {
    /// The entry, or `None` if the key does not exist.
    pub entry: Option<StateEntry>,
    /// The offset of the shard's last commit that this read reflects. `None` before the shard's first commit.
    pub as_of: Option<u64>,
}

impl Client {
    /// Starts building a commit: one event and its changes to the entity's state. The entity's key selects the shard.
    pub fn commit(
        &self,
        stream: &str,
        entity: impl Into<Bytes>,
        event: impl Into<Bytes>,
    ) -> Commit {
        Commit {
            client: self.clone(),
            stream: stream.to_owned(),
            entity: entity.into(),
            event: event.into(),
            changes: Vec::new(),
            expected_offset: None,
            preconditions: Vec::new(),
            shard: None,
            once: None,
        }
    }

    /// Returns a handle for reading an entity's committed state.
    ///
    /// # Errors
    /// When the stream name is invalid.
    pub fn state(&self, stream: &str, entity: impl Into<Bytes>) -> Result<State, CallFailed> {
        Ok(State {
            client: self.clone(),
            names: self.named(stream)?,
            entity: entity.into(),
            shard: None,
        })
    }
}

impl Commit {
    /// Sets a key of the entity's state. Changes are applied in the order of these calls.
    pub fn put(mut self, key: &str, value: impl Into<Bytes>) -> Self {
        let value = Some(value.into());
        let key = key.into();
        self.changes.push(Change { key, value });
        self
    }

    /// Removes a key of the entity's state.
    pub fn delete(mut self, key: &str) -> Self {
        let key = key.into();
        self.changes.push(Change { key, value: None });
        self
    }

    /// Commits only if the record gets this offset in its shard.
    pub fn at_offset(mut self, offset: u64) -> Self {
        self.expected_offset = Some(offset);
        self
    }

    /// Commits only if the key has this version, or is absent for `None`. Needs a broker with the `requests` extension.
    pub fn if_version(mut self, key: &str, version: Option<u64>) -> Self {
        let key = key.into();
        self.preconditions.push(Precondition { key, version });
        self
    }

    /// Commits to this shard instead of the one that the entity's key selects. Needs a broker with the `requests`
    /// extension.
    pub fn on_shard(mut self, shard: u32) -> Self {
        self.shard = Some(shard);
        self
    }

    /// Sets an idempotency key of 1 to 128 bytes. The commit is then applied only once, however often the application
    /// sends it. The client's own retries need none. Needs a broker with the `requests` extension.
    pub fn once(mut self, key: impl Into<Bytes>) -> Self {
        self.once = Some(key.into());
        self
    }

    async fn send(self) -> Result<Committed, CommitFailed> {
        let names = self.client.named(&self.stream)?;
        let preconditions = (!self.preconditions.is_empty())
            .then(|| List::build(self.preconditions))
            .transpose();
        let request = wire::Commit {
            entity: self.entity,
            event: self.event,
            changes: List::build(self.changes).map_err(oversized("state"))?,
            expected_offset: self.expected_offset,
            preconditions: preconditions.map_err(oversized("conditions"))?,
            once: self.once,
            shard: self.shard,
        };
        let (client, stream, entity) = (self.client.clone(), names.clone(), request.entity.clone());
        let call = async move {
            let committed = match request.once {
                Some(_) => send_keyed(&client, &stream, request).await?,
                None => send_numbered(&client, &stream, request).await?,
            };
            Ok(Reply::Commit(committed))
        };
        let inner = &self.client.inner;
        let committed = inner
            .in_entity_turn::<wire::Commit>(&names, entity, true, call)
            .await?;
        Ok(Committed {
            offset: committed.offset,
            repeated: committed.repeated,
        })
    }
}

/// Repeats a commit that has an idempotency key until it is answered.
async fn send_keyed(
    client: &Client,
    names: &Names,
    request: wire::Commit,
) -> Result<wire::Committed, CallFailed> {
    let how = CallOptions::new(Repeat::Numbered);
    Box::pin(client.inner.ask(names, request, how)).await
}

/// Sends a commit under an idempotency key that the client makes up.
async fn send_numbered(
    client: &Client,
    names: &Names,
    request: wire::Commit,
) -> Result<wire::Committed, CallFailed> {
    let CommitSlots(free) = &client.inner.commit_slots;
    let reused = free.lock().pop();
    let slot = reused.map_or_else(|| getrandom::u64().map(|slot| (slot, 0)), Ok);
    let (slot, sequence) = slot.map_err(|error| CallFailed::NotSent {
        why: format!("the system gave no random bytes: {error}"),
    })?;
    let numbered = wire::Commit {
        once: Some(numbered_key(slot, sequence)),
        ..request.clone()
    };
    let outcome = send_keyed(client, names, numbered).await;
    free.lock().push((slot, sequence + 1));
    if !outcome.as_ref().is_err_and(takes_no_key) {
        return outcome.map(|committed| wire::Committed {
            repeated: false,
            ..committed
        });
    }
    let repeat = match request.expected_offset.is_some() || request.preconditions.is_some() {
        true => Repeat::Conditional,
        false => Repeat::Unapplied,
    };
    Box::pin(client.inner.ask(names, request, CallOptions::new(repeat))).await
}

/// Whether the shard has no room for another idempotency key. Nothing was applied then.
fn takes_no_key(failed: &CallFailed) -> bool {
    matches!(failed, CallFailed::Refused(it) if it.reason.as_deref() == Some("idempotency_keys"))
}

impl IntoFuture for Commit {
    type Output = Result<Committed, CommitFailed>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}

impl State {
    /// Reads from this shard instead of the one that the entity's key selects. Needs a broker with the `requests`
    /// extension.
    #[must_use]
    pub fn on_shard(mut self, shard: u32) -> Self {
        self.shard = Some(shard);
        self
    }

    /// Reads a key. Returns `None` if it does not exist.
    pub async fn get(&self, key: &str) -> Result<Option<StateEntry>, CallFailed> {
        Ok(self.read(key).await?.entry)
    }

    /// Reads a key, and the offset of the last commit that the result reflects. Subscribe after that offset to see
    /// every later change.
    pub async fn read(&self, key: &str) -> Result<StateRead, CallFailed> {
        let request = StateGet {
            entity: self.entity.clone(),
            key: key.into(),
            shard: self.shard,
        };
        let (client, names) = (self.client.clone(), self.names.clone());
        let call = async move {
            let got = client
                .inner
                .ask(&names, request, CallOptions::new(Repeat::Always));
            got.await.map(Reply::StateGet)
        };
        let inner = &self.client.inner;
        let got = inner
            .in_entity_turn::<StateGet>(&self.names, self.entity.clone(), false, call)
            .await?;
        let entry = got.value.map(|versioned| StateEntry {
            key: key.to_owned(),
            value: versioned.value,
            version: Some(versioned.version),
        });
        let as_of = got.as_of;
        Ok(StateRead { entry, as_of })
    }

    /// Lists the entity's keys with this prefix, in ascending order. Needs a broker with the `requests` extension.
    pub async fn list(&self, prefix: &str) -> Result<Vec<StateEntry>, CallFailed> {
        let mut entries: Vec<StateEntry> = Vec::new();
        loop {
            let last = entries.last();
            let request = StateList {
                entity: self.entity.clone(),
                prefix: prefix.into(),
                limit: 0,
                after: last.map(|entry| Text::from(entry.key.as_str())),
                shard: self.shard,
            };
            let inner = &self.client.inner;
            let listed = inner
                .ask(&self.names, request, CallOptions::new(Repeat::Always))
                .await?;
            let before = entries.len();
            entries.extend(listed.entries.iter().map(|entry| StateEntry {
                key: entry.key.to_string(),
                value: entry.value,
                version: Some(entry.version),
            }));
            if !listed.more || entries.len() == before {
                return Ok(entries);
            }
        }
    }
}
