//! Defines a scope: the streams, caches and counters that a browser may use after joining, with their actions
//! and limits. A value in `join`, such as a room id, selects the actual names.

pub(crate) mod buckets;
mod file;

use std::time::Duration;

use felix_model::StreamName;

pub use file::ScopeRefused;

use self::buckets::Rates;

/// The most streams from [`SharedStreams`] that are added to a scope. Each stream adds two permissions to the
/// user's token, and tokens have a size limit.
const SHARED_STREAMS_MAX: usize = 32;

/// Supplies streams that are added to every scope. Pages refer to these streams by their names at the broker, not
/// by an alias. A user can use them only as far as the user's roles allow.
pub trait SharedStreams: std::fmt::Debug + Send + Sync {
    /// Returns the stream names. Called whenever a browser connects; only the first 32 names are used.
    fn names(&self) -> Vec<StreamName>;
}

/// The validated scope file.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Scope {
    /// The JSON key in `join` that holds the scope value, such as a room id.
    pub(crate) field: String,
    pub(crate) streams: Vec<Stream>,
    pub(crate) caches: Vec<Cache>,
    pub(crate) counters: Vec<Counter>,
    /// Namespaces that a join may name. If empty, only the configured namespace is allowed.
    pub(crate) namespaces: Vec<String>,
    /// Whether browsers may send `throttle`.
    pub(crate) allow_throttle: bool,
    pub(crate) limits: Limits,
}

/// The settings that streams, caches and counters have in common.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Resource {
    /// The name that browsers use.
    pub(crate) alias: String,
    name: String,
    /// Whether a user who has no permission for this resource may still join.
    pub(crate) optional: bool,
    /// The rate limit on one session's writes to this resource.
    pub(crate) rate: Rates,
}

/// A stream of the scope.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Stream {
    pub(crate) resource: Resource,
    pub(crate) publish: bool,
    pub(crate) subscribe: bool,
    /// Whether each payload is prefixed with the name of the user who published it.
    pub(crate) stamp_sender: bool,
    /// The largest payload, in decoded bytes.
    pub(crate) payload_bytes_max: usize,
}

/// A cache of the scope.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Cache {
    pub(crate) resource: Resource,
    pub(crate) read: bool,
    pub(crate) write: bool,
    pub(crate) watch: bool,
    pub(crate) ttl: Option<Duration>,
    /// The largest payload, in decoded bytes.
    pub(crate) payload_bytes_max: usize,
}

/// Counters of the scope.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Counter {
    pub(crate) resource: Resource,
    pub(crate) add: bool,
    pub(crate) list: bool,
    pub(crate) delete: bool,
    /// The TTL of every add, in milliseconds.
    pub(crate) ttl_ms: Option<u64>,
}

/// The limits on sessions and users.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Limits {
    /// The largest payload of any resource, in decoded bytes.
    pub(crate) payload_bytes_max: usize,
    /// The most sessions per user; 0 means no limit.
    pub(crate) sessions_per_principal: usize,
    /// The most sessions per client address; 0 means no limit.
    pub(crate) sessions_per_ip: usize,
    /// How many entries of `X-Forwarded-For`, from the right, come from trusted proxies.
    pub(crate) trusted_proxies: usize,
    pub(crate) session: Rates,
    pub(crate) principal: Rates,
}

impl Resource {
    /// The resource's name at the broker, with `{scope}` replaced by `value`.
    pub(crate) fn name_in(&self, value: &str) -> String {
        self.name.replace("{scope}", value)
    }
}

impl Scope {
    /// Reads the text of a scope file.
    pub(crate) fn parse(text: &str) -> Result<Self, ScopeRefused> {
        file::parse(text)
    }

    /// Whether the file has a `[scope]`. Without one, browsers have nothing to join.
    pub(crate) fn is_defined(&self) -> bool {
        !self.field.is_empty()
    }

    /// Adds the named streams to the scope as optional resources. Skips any name that is already a stream alias in
    /// the scope file, or is longer than 64 bytes.
    pub(crate) fn share(&mut self, mut names: Vec<StreamName>) {
        names.retain(|name| name.as_ref().len() <= 64 && self.stream(name.as_ref()).is_none());
        for name in names.iter().take(SHARED_STREAMS_MAX) {
            self.streams.push(Stream {
                resource: Resource {
                    alias: name.to_string(),
                    name: name.to_string(),
                    optional: true,
                    rate: Rates::default(),
                },
                publish: true,
                subscribe: true,
                stamp_sender: false,
                payload_bytes_max: self.limits.payload_bytes_max,
            });
        }
    }

    /// The largest message that a browser may send: the largest payload in base64, plus room for the other
    /// fields.
    pub(crate) fn message_bytes_max(&self) -> usize {
        self.limits.payload_bytes_max.div_ceil(3) * 4 + 16 * 1024
    }

    pub(crate) fn stream(&self, alias: &str) -> Option<usize> {
        position(self.streams.iter().map(|one| &one.resource), alias)
    }

    pub(crate) fn cache(&self, alias: &str) -> Option<usize> {
        position(self.caches.iter().map(|one| &one.resource), alias)
    }

    pub(crate) fn counter(&self, alias: &str) -> Option<usize> {
        position(self.counters.iter().map(|one| &one.resource), alias)
    }
}

fn position<'a>(mut all: impl Iterator<Item = &'a Resource>, alias: &str) -> Option<usize> {
    all.position(|one| one.alias == alias)
}

/// Whether `text` is valid as a scope's value, an alias, or a key of a cache or counter.
pub(crate) fn is_plain(text: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'-';
    (1..=64).contains(&text.len()) && text.bytes().all(plain)
}
