//! In-memory structures that track the newest record of each key in a log.
//!
//! [`Index`] holds the offset and expiry of each key's newest value, and [`Sums`] holds each counter's sum. [`Values`]
//! caches some of the values. [`Once`] and `SeriesTable` detect repeated requests, and [`Intents`] holds undecided
//! transactions. [`snapshot`] saves all but the values, so that a restart need not read the whole log.

mod index;
mod intents;
mod map;
mod once;
mod series;
pub mod snapshot;
mod sums;
mod values;

use std::sync::Arc;

pub use index::{Entry, Index};
pub use intents::{Change, CounterBound, Intents};
pub(crate) use intents::{CounterExtremes, Intent, Lock};
pub(crate) use map::Hashed;
pub use once::{FirstUse, Once, OnceBounds, OnceVerdict};
pub use series::SeriesBounds;
pub(crate) use series::{SeriesTable, SeriesVerdict};
pub use sums::{Sum, Sums};
pub use values::Values;

/// The bytes of a key. They are shared, so each key is stored once.
pub type Key = Arc<[u8]>;
