//! Bodies of the routes for the history store.

use felix_model::{Incarnation, StreamId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::history::HistoryStore;

/// The history store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HistoryOverview {
    /// The store, or null if none is named.
    pub store: Option<HistoryStore>,
    /// How many deleted streams may still have objects in it.
    pub deleted_streams: u64,
}

/// The body that names the store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct HistoryStoreSpec {
    /// The bucket and prefix, or an absolute directory.
    pub url: String,
    /// The id in the store's `owner` object.
    pub owner: String,
    /// Confirms that the store holds this cluster's history, so that it may replace a store that is in use.
    #[serde(default)]
    pub adopt: bool,
}

/// A broker's report about the store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum HistoryReport {
    /// The broker is about to encrypt objects with this key.
    UsesKey {
        /// The key's name.
        key: String,
    },
    /// A deleted stream has no objects left.
    Emptied {
        stream: StreamId,
        /// The deleted incarnation.
        incarnation: Incarnation,
    },
}
