//! Negotiates optional extensions to protocol version 1 when a browser joins.

/// One feature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub(crate) enum Feature {
    /// A request that exceeds a limit gets its own error code, `rate_limited`.
    RateLimited = 1,
    /// Events and publishes as binary frames. An extension specific to this gateway.
    Binary = 1 << 1,
    /// Several subscriptions in one message. An extension specific to this gateway.
    Resume = 1 << 2,
    /// The browser is warned before the gateway stops. An extension specific to this gateway.
    Drain = 1 << 3,
    /// The page can send a newer token without reconnecting. An extension specific to this gateway.
    Refresh = 1 << 4,
    /// Events as binary frames, in the layout that the original Felix gateway uses.
    BinaryEvents = 1 << 5,
    /// Several subscriptions to one stream, each under a name (its slot) that the browser chooses.
    Slots = 1 << 6,
    /// Reading the entity state that commits have written.
    State = 1 << 7,
    /// Reading a stream's records a page at a time.
    Read = 1 << 8,
    /// Reading shards other than shard 0.
    Shards = 1 << 9,
    /// A separate error code for an offset that does not exist yet.
    PastEnd = 1 << 10,
    /// Versions of cache entries, and conditional writes.
    CacheVersions = 1 << 11,
    /// The user's principal in `hello`.
    Principal = 1 << 12,
    /// Looking up the offset for a timestamp.
    Time = 1 << 13,
    /// A page can retry a publish without storing the record twice.
    IdempotentPublish = 1 << 14,
    /// Each offset carries the id of its log, so that a page can detect a truncated or recreated log. An extension
    /// specific to this gateway.
    Positions = 1 << 15,
    /// Writes to different resources do not wait for each other. An extension specific to this gateway.
    IndependentWrites = 1 << 16,
    /// Counters that expire, and listing and deleting counters. An extension specific to this gateway.
    Counters = 1 << 17,
    /// A cache put or delete that has an id is answered. An extension specific to this gateway.
    CacheAcks = 1 << 18,
    /// A subscriber is told the stream's number of shards, and when it changes. An extension specific to this gateway.
    ShardCounts = 1 << 19,
}

/// Maps each feature's wire name to the feature.
pub(crate) const NAMES: [(&str, Feature); 20] = [
    ("rate_limited", Feature::RateLimited),
    ("binary", Feature::Binary),
    ("resume", Feature::Resume),
    ("drain", Feature::Drain),
    ("refresh", Feature::Refresh),
    ("binary_events", Feature::BinaryEvents),
    ("slots", Feature::Slots),
    ("state", Feature::State),
    ("read", Feature::Read),
    ("shards", Feature::Shards),
    ("past_end", Feature::PastEnd),
    ("cache_versions", Feature::CacheVersions),
    ("principal", Feature::Principal),
    ("time", Feature::Time),
    ("idempotent_publish", Feature::IdempotentPublish),
    ("positions", Feature::Positions),
    ("independent_writes", Feature::IndependentWrites),
    ("counters", Feature::Counters),
    ("cache_acks", Feature::CacheAcks),
    ("shard_counts", Feature::ShardCounts),
];

/// The features a session has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Features(u32);

impl Features {
    /// Returns the requested features that the gateway supports, and their names in request order without
    /// duplicates. If `binary` is requested, `binary_events` is left out. `idempotent_publish` is granted only if
    /// the page sent a `session` id (`is_named`).
    pub(crate) fn agree(asked: &[String], is_named: bool) -> (Self, Vec<&'static str>) {
        let mut features = Self::default();
        let mut names = Vec::new();
        let wants_binary = asked.iter().any(|name| name == "binary");
        for name in asked {
            let known = NAMES.iter().find(|(known, _)| known == name);
            let Some((name, feature)) = known else {
                continue;
            };
            let excluded = (*feature == Feature::BinaryEvents && wants_binary)
                || (*feature == Feature::IdempotentPublish && !is_named);
            if !features.has(*feature) && !excluded {
                features.0 |= *feature as u32;
                names.push(*name);
            }
        }
        (features, names)
    }

    pub(crate) const fn has(self, feature: Feature) -> bool {
        self.0 & feature as u32 != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_features_are_agreed_in_the_requested_order() {
        let asked = ["read", "telepathy", "rate_limited", "read"].map(String::from);
        let (features, names) = Features::agree(&asked, true);
        assert_eq!(names, ["read", "rate_limited"]);
        assert!(features.has(Feature::Read) && !features.has(Feature::Binary));
    }

    #[test]
    fn binary_excludes_binary_events() {
        let both = ["binary_events", "binary"].map(String::from);
        assert_eq!(Features::agree(&both, true).1, ["binary"]);
        let one = ["binary_events"].map(String::from);
        assert_eq!(Features::agree(&one, true).1, ["binary_events"]);
    }

    #[test]
    fn idempotent_publish_needs_a_page_name() {
        let asked = ["idempotent_publish", "read"].map(String::from);
        assert_eq!(Features::agree(&asked, false).1, ["read"]);
        assert_eq!(
            Features::agree(&asked, true).1,
            ["idempotent_publish", "read"]
        );
    }
}
