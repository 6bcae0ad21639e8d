//! The object store that keeps streams' history, and the rules for streams that use it.

use std::collections::BTreeSet;
use std::sync::Arc;

use felix_model::{Incarnation, StreamId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::catalogue::Catalogue;
use crate::change::Changed;
use crate::check::{self, Invalid};
use crate::decide::{Conflict, Decision, Refused, check_limit};
use crate::event::Event;
use crate::limits::TEXT_BYTES_MAX;
use crate::record::{Cleanup, StreamRecord};
use crate::shared::SharedSet;

/// How long records stay on disk if a stream with history sets no age in `local_retention`: six hours.
pub const LOCAL_RETENTION_SECONDS_DEFAULT: u64 = 6 * 60 * 60;

/// The most encryption keys that the catalogue names.
const KEYS_MAX: usize = 256;

/// The history store. It holds no secret: brokers take credentials from their environment, and keys from
/// their key file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HistoryStore {
    /// The bucket and prefix, such as `s3://bucket/prefix`, or an absolute directory.
    pub url: String,
    /// The id in the store's `owner` object.
    pub owner: String,
    /// The names of the keys that objects may be encrypted with. A broker that lacks one uploads nothing.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub keys: BTreeSet<String>,
}

/// A change to the history store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HistoryCommand {
    /// Name the store. Another store can be named only while no stream may have objects in the current one.
    Set(HistoryStore),
    /// Name the store whatever the current one holds, because a restore has copied the objects.
    Replace(HistoryStore),
    /// Name a store that already holds this cluster's history. The keys in use stay.
    Adopt {
        /// The store's URL.
        url: String,
        /// The id in its `owner` object.
        owner: String,
    },
    /// Forget a key's name.
    ForgetKey(String),
    /// Record a key's name before the first object is encrypted with it.
    UseKey(String),
    /// Forget a deleted stream, whose prefix is empty.
    Emptied(StreamId, Incarnation),
}

/// The catalogue's state for history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct History {
    store: Option<Arc<HistoryStore>>,
    deleted: SharedSet<(StreamId, Incarnation)>,
}

impl HistoryStore {
    /// Checks that a store's URL can be kept in the catalogue, which every node and backup can read.
    ///
    /// # Errors
    /// [`Invalid`] if the URL is empty or too long, or has a part that could hold a secret.
    pub fn check_url(url: &str) -> Result<(), Invalid> {
        check::text("url", url, TEXT_BYTES_MAX)?;
        if !url.contains("://") && !url.starts_with('/') {
            return Err(Invalid::Contradiction(
                "the store must be a URL such as s3://bucket/prefix, or the absolute path of a directory",
            ));
        }
        let rest = url.split_once("://").map_or("", |(_, rest)| rest);
        let authority = rest.split('/').next().unwrap_or_default();
        if rest.contains('?') || (authority.contains(':') && authority.contains('@')) {
            return Err(Invalid::Contradiction(
                "the store's URL must have no password and no query; give the brokers their credentials in the environment",
            ));
        }
        Ok(())
    }
}

impl Catalogue {
    /// The history store, if an operator has named one.
    #[must_use]
    pub const fn history_store(&self) -> Option<&Arc<HistoryStore>> {
        self.remote.store.as_ref()
    }

    /// The deleted streams that may still have objects in the store.
    pub fn deleted_with_history(&self) -> impl Iterator<Item = &(StreamId, Incarnation)> {
        self.remote.deleted.iter()
    }

    /// Checks that a store may be named now.
    ///
    /// # Errors
    /// [`Refused`] if the URL is invalid, or streams use another store.
    pub fn check_history_store(&self, url: &str) -> Result<(), Refused> {
        HistoryStore::check_url(url)?;
        if self.history_store().is_some_and(|held| held.url != url) && self.uses_history_store() {
            return Err(Conflict::HistoryStoreInUse.into());
        }
        Ok(())
    }

    fn uses_history_store(&self) -> bool {
        !self.remote.deleted.is_empty() || self.streams().any(|it| it.may_have_history)
    }

    pub(crate) fn decide_history(&self, command: &HistoryCommand) -> Result<Decision, Refused> {
        let held = self.history_store().map(Arc::as_ref);
        let store = match command {
            HistoryCommand::Set(store) => {
                self.check_history_store(&store.url)?;
                match held {
                    Some(held) if (&held.url, &held.owner) == (&store.url, &store.owner) => {
                        return Ok(Decision::Unchanged);
                    }
                    Some(_) if self.uses_history_store() => {
                        return Err(Conflict::HistoryStoreInUse.into());
                    }
                    Some(_) | None => store.clone(),
                }
            }
            HistoryCommand::Replace(store) => store.clone(),
            HistoryCommand::Adopt { url, owner } => HistoryStore {
                url: url.clone(),
                owner: owner.clone(),
                keys: held.map(|held| held.keys.clone()).unwrap_or_default(),
            },
            HistoryCommand::ForgetKey(name) => {
                let mut store = held.ok_or(Conflict::NoHistoryStore)?.clone();
                store.keys.remove(name);
                store
            }
            HistoryCommand::UseKey(name) => {
                let mut store = held.ok_or(Conflict::NoHistoryStore)?.clone();
                if store.keys.insert(name.clone()) {
                    check_limit("history keys", store.keys.len() - 1, KEYS_MAX)?;
                }
                store
            }
            HistoryCommand::Emptied(stream, incarnation) => {
                let stream = stream.clone();
                let incarnation = *incarnation;
                if !self.remote.deleted.contains(&(stream.clone(), incarnation)) {
                    return Ok(Decision::Unchanged);
                }
                return Ok(Decision::Change(Event::HistoryEmptied {
                    stream,
                    incarnation,
                }));
            }
        };
        HistoryStore::check_url(&store.url)?;
        check::text("owner", &store.owner, TEXT_BYTES_MAX)?;
        for name in &store.keys {
            check::text("keys", name, TEXT_BYTES_MAX)?;
        }
        if held == Some(&store) {
            return Ok(Decision::Unchanged);
        }
        Ok(Decision::Change(Event::HistoryStoreSet { store }))
    }

    /// Checks the history settings of a new or changed stream.
    pub(crate) fn check_history(&self, stream: &StreamRecord) -> Result<(), Refused> {
        let is_rewritten = stream.cleanup != Cleanup::Delete;
        if stream.may_have_history && (is_rewritten || !stream.durable) {
            return Err(Invalid::Contradiction(if is_rewritten {
                "a stream that has or had history cannot be compacted, because the store would keep replaced values"
            } else {
                "a stream that has or had history must be durable"
            })
            .into());
        }
        if stream.history && self.history_store().is_none() {
            return Err(Invalid::NoHistoryStore.into());
        }
        if stream.history && stream.tenant_id.as_str() == "owner" {
            let why = "a tenant named `owner` cannot have history, because the store has an object of that name";
            return Err(Invalid::Contradiction(why).into());
        }
        Ok(())
    }

    /// Remembers a stream with history that `changed` is about to delete.
    pub(crate) fn note_deleted_history(&mut self, changed: &Changed) {
        if let Changed::Stream(tenant, namespace, stream, None) = changed
            && let Some(old) = self.stream(tenant.as_str(), namespace.as_str(), stream.as_str())
            && old.may_have_history
        {
            let entry = (old.id(), old.incarnation);
            self.remote.deleted.insert(entry);
        }
    }
}

impl History {
    pub(crate) fn apply(&mut self, event: &Event) {
        if let Event::HistoryStoreSet { store } = event {
            self.store = Some(Arc::new(store.clone()));
        } else if let Event::HistoryEmptied {
            stream,
            incarnation,
        } = event
        {
            self.deleted.remove(&(stream.clone(), *incarnation));
        }
    }
}
