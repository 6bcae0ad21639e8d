//! Calls that describe, list, create and delete the streams and caches of a namespace.
//!
//! Settings and records are the JSON objects of the control plane's HTTP API, so a new setting changes no frame.

use bytes::Bytes;

use crate::extension::requests::field::{Text, layout};

/// The reason of a refusal to create something that conflicts with the catalogue, such as a name that is in use.
pub const CATALOGUE_CONFLICT: &str = "conflict";

layout! {
    /// Asks for the record of the stream or cache that the call names.
    CatalogueGet {
        /// Whether the name is a cache's.
        is_cache: bool = 0x0001,
        /// Whether the broker first fetches the newest catalogue, even if it knows the name.
        refresh: bool = 0x0002,
    }
}

layout! {
    /// The record of a stream or cache.
    CatalogueGot {
        /// A JSON object, unless nothing has the name.
        record: Option<Bytes> = 0x0001,
    }
}

layout! {
    /// Lists the streams or caches on which the caller has any permission. The call's object is empty.
    CatalogueList {
        /// Only names with this prefix.
        prefix: Text,
        /// Only names greater than this one.
        after: Text,
        /// Whether to list caches.
        is_cache: bool = 0x0001,
        /// Whether to list only the streams that the caller may subscribe to.
        only_readable: bool = 0x0002,
        /// Waits up to 10 s for a later revision than this. Without it, the broker fetches the newest catalogue.
        newer_than: Option<u64> = 0x0004,
    }
}

layout! {
    /// One page of streams or caches.
    CatalogueListed {
        /// The revision of the catalogue.
        revision: u64,
        /// A JSON array of records, in the order of their names.
        records: Bytes,
        /// Whether more records follow.
        more: bool = 0x0001,
    }
}

layout! {
    /// Creates the stream or cache that the call names.
    CatalogueCreate {
        /// A JSON object with the settings that should not take their defaults.
        settings: Bytes,
        /// Whether to create a cache.
        is_cache: bool = 0x0001,
    }
}

layout! {
    /// The stream or cache exists.
    CatalogueCreated {
        /// Whether this call created it.
        is_new: bool = 0x0001,
    }
}

layout! {
    /// Deletes the stream or cache that the call names.
    CatalogueDelete {
        /// Nothing is deleted if the name has another incarnation, so that a repeated call spares a successor.
        incarnation: u64,
        /// Whether the name is a cache's.
        is_cache: bool = 0x0001,
    }
}

layout! {
    /// That incarnation no longer exists.
    CatalogueDeleted {}
}

layout! {
    /// Changes the settings of the stream that the call names.
    CatalogueChange {
        /// A JSON object, as the control plane's API takes it.
        patch: Bytes,
    }
}

layout! {
    /// The stream has the new settings.
    CatalogueChanged {}
}
