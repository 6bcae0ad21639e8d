//! The calls that each kind of location provides. Each is one attempt, without retries.

mod cloud;
mod connector;
mod directory;
mod failure;
mod listing;
mod settings;
mod signing;
mod uploads;

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use felix_model::Location;
use futures_util::stream::BoxStream;

use crate::error::{Result, StoreError};
use crate::pace::Pace;
use crate::progress::Progress;

/// An object in a listing.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListedObject {
    /// Its name below the store's prefix.
    pub name: String,
    /// Its size.
    pub bytes: u64,
    /// Whether it is a write to a directory that has not finished. Such an object can be deleted, but not read.
    pub is_unfinished: bool,
}

/// The kind of listing to make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Listing {
    Objects,
    /// One object is enough.
    AnyObject,
    Folders,
}

/// The use of a store, which selects its credentials and checksums.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A broker's history. Over TLS, S3 checks its uploads with a CRC64, which takes far less CPU time than SHA-256.
    History,
    /// A backup, which may have settings of its own.
    Backup,
    Other,
}

#[derive(Debug, Default)]
pub(crate) struct Page {
    pub(crate) objects: Vec<ListedObject>,
    /// The last segment of each folder's name.
    pub(crate) folders: Vec<String>,
    /// The token of the next page.
    pub(crate) next: Option<String>,
}

/// A download in progress.
pub(crate) struct Body {
    /// The size of the whole object, whatever range was requested.
    pub(crate) object_bytes: u64,
    pub(crate) chunks: BoxStream<'static, Result<Bytes>>,
}

#[async_trait::async_trait]
pub(crate) trait Backend: Send + Sync + 'static {
    /// Stores a whole object atomically and durably.
    async fn put(&self, key: &str, bytes: Bytes, progress: &Progress) -> Result<()>;

    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Body>;

    async fn delete(&self, key: &str) -> Result<()>;

    /// Lists one page. `prefix` is empty or ends with a slash.
    async fn list(&self, prefix: &str, listing: Listing, token: Option<String>) -> Result<Page>;
}

/// Opens a location, and returns its prefix.
pub(crate) fn open<'a>(
    location: &'a str,
    pace: &Pace,
    purpose: Purpose,
) -> Result<(Arc<dyn Backend>, &'a str)> {
    match Location::parse(location).map_err(|why| StoreError::invalid(why.to_string()))? {
        Location::Directory(_) => Ok((Arc::new(directory::Directory::new(location)?), "")),
        Location::Bucket {
            provider,
            name,
            prefix,
        } => Ok((cloud::open(provider, name, pace, purpose)?, prefix)),
    }
}

pub(crate) fn is_directory(location: &str) -> bool {
    matches!(Location::parse(location), Ok(Location::Directory(_)))
}

pub(crate) fn create_if_directory(location: &str) -> Result<()> {
    match is_directory(location) {
        true => directory::create(location),
        false => Ok(()),
    }
}
