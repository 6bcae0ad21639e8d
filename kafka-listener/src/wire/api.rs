//! The supported APIs and their versions.
//!
//! Some ranges deliberately include versions that are refused, because clients infer features from the ranges.
//! librdkafka stops compressing if Produce starts above version 0, if FindCoordinator is missing, or if Fetch ends
//! below version 10. The telemetry APIs are not announced, because clients would then start to send telemetry.

use crate::connection::Weight;

macro_rules! apis {
    ($($(#[$doc:meta])* $name:ident = $key:literal, $min:literal..=$max:literal, flexible $flexible:literal;)*) => {
        /// A supported API.
        #[expect(clippy::enum_variant_names, reason = "the protocol has the name ApiVersions")]
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub(crate) enum Api {
            $($(#[$doc])* $name,)*
        }

        impl Api {
            /// Every supported API, ordered by key.
            pub(crate) const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// The API with this key, if it is supported.
            pub(crate) const fn from_key(key: i16) -> Option<Self> {
                match key {
                    $($key => Some(Self::$name),)*
                    _ => None,
                }
            }

            pub(crate) const fn key(self) -> i16 {
                match self { $(Self::$name => $key,)* }
            }

            /// Smallest and largest version announced, both inclusive.
            pub(crate) const fn versions(self) -> (i16, i16) {
                match self { $(Self::$name => ($min, $max),)* }
            }

            /// The API's name, for logs and metrics.
            pub(crate) const fn name(self) -> &'static str {
                match self { $(Self::$name => stringify!($name),)* }
            }

            /// The first flexible version, which uses compact encoding and tagged fields.
            pub(crate) const fn flexible_from(self) -> i16 {
                match self { $(Self::$name => $flexible,)* }
            }
        }
    };
}

// `flexible 99` means that the API has no flexible version.
apis! {
    Produce = 0, 0..=13, flexible 9;
    Fetch = 1, 4..=17, flexible 12;
    ListOffsets = 2, 1..=10, flexible 6;
    Metadata = 3, 0..=13, flexible 9;
    OffsetCommit = 8, 2..=9, flexible 8;
    OffsetFetch = 9, 1..=9, flexible 6;
    FindCoordinator = 10, 0..=6, flexible 3;
    JoinGroup = 11, 0..=9, flexible 6;
    Heartbeat = 12, 0..=4, flexible 4;
    LeaveGroup = 13, 0..=5, flexible 4;
    SyncGroup = 14, 0..=5, flexible 4;
    DescribeGroups = 15, 0..=6, flexible 5;
    ListGroups = 16, 0..=5, flexible 3;
    SaslHandshake = 17, 0..=1, flexible 99;
    ApiVersions = 18, 0..=4, flexible 3;
    CreateTopics = 19, 2..=7, flexible 5;
    DeleteTopics = 20, 1..=6, flexible 4;
    DeleteRecords = 21, 0..=2, flexible 2;
    InitProducerId = 22, 0..=5, flexible 2;
    OffsetForLeaderEpoch = 23, 2..=4, flexible 4;
    AddPartitionsToTxn = 24, 0..=3, flexible 3;
    AddOffsetsToTxn = 25, 0..=4, flexible 3;
    EndTxn = 26, 0..=4, flexible 3;
    TxnOffsetCommit = 28, 0..=4, flexible 3;
    DescribeAcls = 29, 1..=3, flexible 2;
    CreateAcls = 30, 1..=3, flexible 2;
    DeleteAcls = 31, 1..=3, flexible 2;
    DescribeConfigs = 32, 1..=4, flexible 4;
    AlterConfigs = 33, 0..=2, flexible 2;
    DescribeLogDirs = 35, 1..=4, flexible 2;
    SaslAuthenticate = 36, 0..=2, flexible 2;
    CreatePartitions = 37, 0..=3, flexible 2;
    DeleteGroups = 42, 0..=2, flexible 2;
    ElectLeaders = 43, 0..=2, flexible 2;
    IncrementalAlterConfigs = 44, 0..=1, flexible 1;
    AlterPartitionReassignments = 45, 0..=1, flexible 0;
    ListPartitionReassignments = 46, 0..=0, flexible 0;
    OffsetDelete = 47, 0..=0, flexible 99;
    DescribeClientQuotas = 48, 0..=1, flexible 1;
    DescribeUserScramCredentials = 50, 0..=0, flexible 0;
    AlterUserScramCredentials = 51, 0..=0, flexible 0;
    DescribeCluster = 60, 0..=2, flexible 0;
    DescribeProducers = 61, 0..=0, flexible 0;
    DescribeTransactions = 65, 0..=0, flexible 0;
    ListTransactions = 66, 0..=1, flexible 0;
    ConsumerGroupHeartbeat = 68, 0..=1, flexible 0;
    ConsumerGroupDescribe = 69, 0..=1, flexible 0;
    ShareGroupHeartbeat = 76, 1..=1, flexible 0;
    ShareGroupDescribe = 77, 1..=1, flexible 0;
    ShareFetch = 78, 1..=2, flexible 0;
    ShareAcknowledge = 79, 1..=2, flexible 0;
    DescribeShareGroupOffsets = 90, 0..=1, flexible 0;
    AlterShareGroupOffsets = 91, 0..=0, flexible 0;
    DeleteShareGroupOffsets = 92, 0..=0, flexible 0;
}

impl Api {
    /// Whether a version lies in the announced range.
    pub(crate) const fn serves(self, version: i16) -> bool {
        let (min, max) = self.versions();
        version >= min && version <= max
    }
}

impl Api {
    /// How large the API's responses can be. Heavy requests run one at a time, so JoinGroup and SyncGroup count as
    /// light despite their size. They wait for the group's other members, so if they were heavy, two members on one
    /// connection would block each other.
    pub(crate) const fn weight(self) -> Weight {
        match self {
            Self::Fetch
            | Self::Metadata
            | Self::OffsetFetch
            | Self::DescribeGroups
            | Self::ListGroups
            | Self::DescribeAcls
            | Self::CreateAcls
            | Self::DeleteAcls
            | Self::DescribeClientQuotas
            | Self::DescribeUserScramCredentials
            | Self::AlterUserScramCredentials
            | Self::DescribeConfigs
            | Self::DescribeLogDirs
            | Self::DescribeProducers
            | Self::DescribeTransactions
            | Self::ListTransactions
            | Self::ShareGroupDescribe
            | Self::ElectLeaders
            | Self::ShareFetch
            | Self::DescribeShareGroupOffsets
            | Self::ConsumerGroupDescribe => Weight::Heavy,
            Self::Produce
            | Self::ListOffsets
            | Self::OffsetCommit
            | Self::FindCoordinator
            | Self::JoinGroup
            | Self::Heartbeat
            | Self::LeaveGroup
            | Self::SyncGroup
            | Self::SaslHandshake
            | Self::ApiVersions
            | Self::CreateTopics
            | Self::DeleteTopics
            | Self::DeleteRecords
            | Self::InitProducerId
            | Self::AddPartitionsToTxn
            | Self::AddOffsetsToTxn
            | Self::EndTxn
            | Self::TxnOffsetCommit
            | Self::OffsetForLeaderEpoch
            | Self::AlterConfigs
            | Self::SaslAuthenticate
            | Self::CreatePartitions
            | Self::DeleteGroups
            | Self::IncrementalAlterConfigs
            | Self::ListPartitionReassignments
            | Self::AlterPartitionReassignments
            | Self::OffsetDelete
            | Self::DescribeCluster
            | Self::ShareGroupHeartbeat
            | Self::ShareAcknowledge
            | Self::AlterShareGroupOffsets
            | Self::DeleteShareGroupOffsets
            | Self::ConsumerGroupHeartbeat => Weight::Light,
        }
    }
}

/// Whether a request, its header included, is in the compact form.
pub(crate) const fn flexible_request(api: Api, version: i16) -> bool {
    version >= api.flexible_from()
}

/// Whether a response header ends in tagged fields. An ApiVersions response never does, so that a client that guessed
/// the wrong version can read it.
pub(crate) const fn flexible_answer_header(api: Api, version: i16) -> bool {
    !matches!(api, Api::ApiVersions) && flexible_request(api, version)
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::ApiKey;

    use super::*;

    #[test]
    fn keys_and_compact_forms_are_those_of_the_protocol() {
        for api in Api::ALL {
            let theirs = ApiKey::try_from(api.key()).unwrap();
            assert_eq!(format!("{theirs:?}"), api.name());
            let (min, max) = api.versions();
            for version in min..=max {
                let header = theirs.request_header_version(version);
                // The listener refuses the versions that the library cannot decode.
                if theirs.valid_versions().min <= version {
                    assert_eq!(
                        header == 2,
                        flexible_request(*api, version),
                        "{api:?} {version}"
                    );
                    assert_eq!(
                        theirs.response_header_version(version) == 1,
                        flexible_answer_header(*api, version),
                        "{api:?} {version}"
                    );
                }
            }
            let is_coded_by_hand = matches!(
                api,
                Api::ShareFetch | Api::ShareAcknowledge | Api::DescribeShareGroupOffsets
            );
            assert!(
                theirs.valid_versions().max >= max || is_coded_by_hand,
                "{api:?}"
            );
        }
    }

    #[test]
    fn what_clients_derive_abilities_from_is_announced() {
        assert_eq!(Api::Produce.versions().0, 0);
        assert!(Api::Produce.versions().1 >= 7 && Api::Fetch.versions().1 >= 12);
        assert_eq!(Api::JoinGroup.versions().0, 0);
        assert!(Api::JoinGroup.versions().1 >= 5);
        assert_eq!(Api::SaslHandshake.versions().0, 0);
        assert_eq!(Api::from_key(10), Some(Api::FindCoordinator));
        // Announcing telemetry or streams groups would change how clients behave.
        assert!([71, 72, 88].iter().all(|key| Api::from_key(*key).is_none()));
    }
}
