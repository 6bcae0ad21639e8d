//! The field types of every request that the library decodes, from Kafka's message definitions.
//!
//! Produce and Fetch are decoded by hand, so they have no schema here. The schemas of ShareFetch and ShareAcknowledge
//! serve only to make samples.

use super::api::Api;
use super::guard::Kind::{Blob, Fixed, Items, List, Text};
use super::guard::{ALL, Field, Kind, between, field, from, to};

/// A request's fields, without the tagged ones.
pub(super) const fn of(api: Api) -> &'static [Field] {
    match api {
        Api::Produce | Api::Fetch => &[],
        Api::ListOffsets => LIST_OFFSETS,
        Api::Metadata => METADATA,
        Api::OffsetCommit => OFFSET_COMMIT,
        Api::OffsetFetch => OFFSET_FETCH,
        Api::FindCoordinator => FIND_COORDINATOR,
        Api::JoinGroup => JOIN_GROUP,
        Api::Heartbeat => HEARTBEAT,
        Api::LeaveGroup => LEAVE_GROUP,
        Api::SyncGroup => SYNC_GROUP,
        Api::DescribeGroups => DESCRIBE_GROUPS,
        Api::ListGroups => LIST_GROUPS,
        Api::SaslHandshake => SASL_HANDSHAKE,
        Api::ApiVersions => API_VERSIONS,
        Api::CreateTopics => CREATE_TOPICS,
        Api::DeleteTopics => DELETE_TOPICS,
        Api::DeleteRecords => DELETE_RECORDS,
        Api::InitProducerId => INIT_PRODUCER_ID,
        Api::OffsetForLeaderEpoch => OFFSET_FOR_LEADER_EPOCH,
        Api::DescribeAcls => DESCRIBE_ACLS,
        Api::CreateAcls | Api::DeleteAcls => CHANGE_ACLS,
        Api::DescribeClientQuotas => DESCRIBE_CLIENT_QUOTAS,
        Api::DescribeUserScramCredentials => DESCRIBE_SCRAM,
        Api::AlterUserScramCredentials => ALTER_SCRAM,
        Api::DescribeConfigs => DESCRIBE_CONFIGS,
        Api::DescribeLogDirs => DESCRIBE_LOG_DIRS,
        Api::SaslAuthenticate => SASL_AUTHENTICATE,
        Api::CreatePartitions => CREATE_PARTITIONS,
        Api::DeleteGroups => DELETE_GROUPS,
        Api::AlterConfigs => ALTER_CONFIGS,
        Api::IncrementalAlterConfigs => INCREMENTAL_ALTER_CONFIGS,
        Api::ListPartitionReassignments => LIST_PARTITION_REASSIGNMENTS,
        Api::AlterPartitionReassignments => ALTER_PARTITION_REASSIGNMENTS,
        Api::ElectLeaders => ELECT_LEADERS,
        Api::OffsetDelete => OFFSET_DELETE,
        Api::DescribeCluster => DESCRIBE_CLUSTER,
        Api::ConsumerGroupHeartbeat => CONSUMER_GROUP_HEARTBEAT,
        Api::ConsumerGroupDescribe | Api::ShareGroupDescribe => CONSUMER_GROUP_DESCRIBE,
        Api::ShareGroupHeartbeat => SHARE_GROUP_HEARTBEAT,
        Api::ShareFetch => SHARE_FETCH,
        Api::ShareAcknowledge => SHARE_ACKNOWLEDGE,
        Api::DescribeShareGroupOffsets => DESCRIBE_SHARE_GROUP_OFFSETS,
        Api::AlterShareGroupOffsets => ALTER_SHARE_GROUP_OFFSETS,
        Api::DeleteShareGroupOffsets => DELETE_SHARE_GROUP_OFFSETS,
        Api::AddPartitionsToTxn => ADD_PARTITIONS_TO_TXN,
        Api::AddOffsetsToTxn => ADD_OFFSETS_TO_TXN,
        Api::EndTxn => END_TXN,
        Api::TxnOffsetCommit => TXN_OFFSET_COMMIT,
        Api::DescribeProducers => DESCRIBE_PRODUCERS,
        Api::DescribeTransactions => DESCRIBE_TRANSACTIONS,
        Api::ListTransactions => LIST_TRANSACTIONS,
    }
}

const LIST_OFFSETS: &[Field] = &[
    field(ALL, Fixed(4)),     // replica_id
    field(from(2), Fixed(1)), // isolation_level
    field(
        ALL,
        List(&[
            field(ALL, Text), // name
            field(
                ALL,
                List(&[
                    field(ALL, Fixed(4)),     // partition_index
                    field(from(4), Fixed(4)), // current_leader_epoch
                    field(ALL, Fixed(8)),     // timestamp
                ]),
            ), // partitions
        ]),
    ), // topics
    field(from(10), Fixed(4)), // timeout_ms
];

const METADATA: &[Field] = &[
    field(
        ALL,
        List(&[
            field(from(10), Fixed(16)), // topic_id
            field(ALL, Text),           // name
        ]),
    ), // topics
    field(from(4), Fixed(1)),        // allow_auto_topic_creation
    field(between(8, 10), Fixed(1)), // include_cluster_authorized_operations
    field(from(8), Fixed(1)),        // include_topic_authorized_operations
];

const OFFSET_COMMIT: &[Field] = &[
    field(ALL, Text),       // group_id
    field(ALL, Fixed(4)),   // generation_id_or_member_epoch
    field(ALL, Text),       // member_id
    field(from(7), Text),   // group_instance_id
    field(to(4), Fixed(8)), // retention_time_ms
    field(
        ALL,
        List(&[
            field(ALL, Text), // name
            field(
                ALL,
                List(&[
                    field(ALL, Fixed(4)),     // partition_index
                    field(ALL, Fixed(8)),     // committed_offset
                    field(from(6), Fixed(4)), // committed_leader_epoch
                    field(ALL, Text),         // committed_metadata
                ]),
            ), // partitions
        ]),
    ), // topics
];

const OFFSET_FETCH: &[Field] = &[
    field(to(7), Text), // group_id
    field(
        to(7),
        List(&[
            field(to(7), Text),             // name
            field(to(7), Items(&Fixed(4))), // partition_indexes
        ]),
    ), // topics
    field(
        from(8),
        List(&[
            field(from(8), Text),     // group_id
            field(from(9), Text),     // member_id
            field(from(9), Fixed(4)), // member_epoch
            field(
                from(8),
                List(&[
                    field(from(8), Text),             // name
                    field(from(8), Items(&Fixed(4))), // partition_indexes
                ]),
            ), // topics
        ]),
    ), // groups
    field(from(7), Fixed(1)), // require_stable
];

const FIND_COORDINATOR: &[Field] = &[
    field(to(3), Text),           // key
    field(from(1), Fixed(1)),     // key_type
    field(from(4), Items(&Text)), // coordinator_keys
];

const JOIN_GROUP: &[Field] = &[
    field(ALL, Text),         // group_id
    field(ALL, Fixed(4)),     // session_timeout_ms
    field(from(1), Fixed(4)), // rebalance_timeout_ms
    field(ALL, Text),         // member_id
    field(from(5), Text),     // group_instance_id
    field(ALL, Text),         // protocol_type
    field(
        ALL,
        List(&[
            field(ALL, Text), // name
            field(ALL, Blob), // metadata
        ]),
    ), // protocols
    field(from(8), Text),     // reason
];

const HEARTBEAT: &[Field] = &[
    field(ALL, Text),     // group_id
    field(ALL, Fixed(4)), // generation_id
    field(ALL, Text),     // member_id
    field(from(3), Text), // group_instance_id
];

const LEAVE_GROUP: &[Field] = &[
    field(ALL, Text),   // group_id
    field(to(2), Text), // member_id
    field(
        from(3),
        List(&[
            field(from(3), Text), // member_id
            field(from(3), Text), // group_instance_id
            field(from(5), Text), // reason
        ]),
    ), // members
];

const SYNC_GROUP: &[Field] = &[
    field(ALL, Text),     // group_id
    field(ALL, Fixed(4)), // generation_id
    field(ALL, Text),     // member_id
    field(from(3), Text), // group_instance_id
    field(from(5), Text), // protocol_type
    field(from(5), Text), // protocol_name
    field(
        ALL,
        List(&[
            field(ALL, Text), // member_id
            field(ALL, Blob), // assignment
        ]),
    ), // assignments
];

const DESCRIBE_GROUPS: &[Field] = &[
    field(ALL, Items(&Text)), // groups
    field(from(3), Fixed(1)), // include_authorized_operations
];

const LIST_GROUPS: &[Field] = &[
    field(from(4), Items(&Text)), // states_filter
    field(from(5), Items(&Text)), // types_filter
];

const SASL_HANDSHAKE: &[Field] = &[
    field(ALL, Text), // mechanism
];

const API_VERSIONS: &[Field] = &[
    field(from(3), Text), // client_software_name
    field(from(3), Text), // client_software_version
];

const CREATE_TOPICS: &[Field] = &[
    field(
        ALL,
        List(&[
            field(ALL, Text),     // name
            field(ALL, Fixed(4)), // num_partitions
            field(ALL, Fixed(2)), // replication_factor
            field(
                ALL,
                List(&[
                    field(ALL, Fixed(4)),         // partition_index
                    field(ALL, Items(&Fixed(4))), // broker_ids
                ]),
            ), // assignments
            field(
                ALL,
                List(&[
                    field(ALL, Text), // name
                    field(ALL, Text), // value
                ]),
            ), // configs
        ]),
    ), // topics
    field(ALL, Fixed(4)), // timeout_ms
    field(ALL, Fixed(1)), // validate_only
];

const DELETE_TOPICS: &[Field] = &[
    field(
        from(6),
        List(&[
            field(from(6), Text),      // name
            field(from(6), Fixed(16)), // topic_id
        ]),
    ), // topics
    field(to(5), Items(&Text)), // topic_names
    field(ALL, Fixed(4)),       // timeout_ms
];

const DELETE_RECORDS: &[Field] = &[
    field(
        ALL,
        List(&[
            field(ALL, Text), // name
            field(
                ALL,
                List(&[
                    field(ALL, Fixed(4)), // partition_index
                    field(ALL, Fixed(8)), // offset
                ]),
            ), // partitions
        ]),
    ), // topics
    field(ALL, Fixed(4)), // timeout_ms
];

const INIT_PRODUCER_ID: &[Field] = &[
    field(ALL, Text),         // transactional_id
    field(ALL, Fixed(4)),     // transaction_timeout_ms
    field(from(3), Fixed(8)), // producer_id
    field(from(3), Fixed(2)), // producer_epoch
];

const OFFSET_FOR_LEADER_EPOCH: &[Field] = &[
    field(from(3), Fixed(4)), // replica_id
    field(
        ALL,
        List(&[
            field(ALL, Text), // topic
            field(
                ALL,
                List(&[
                    field(ALL, Fixed(4)), // partition
                    field(ALL, Fixed(4)), // current_leader_epoch
                    field(ALL, Fixed(4)), // leader_epoch
                ]),
            ), // partitions
        ]),
    ), // topics
];

const DESCRIBE_ACLS: &[Field] = &[
    field(ALL, Fixed(1)), // resource_type_filter
    field(ALL, Text),     // resource_name_filter
    field(ALL, Fixed(1)), // pattern_type_filter
    field(ALL, Text),     // principal_filter
    field(ALL, Text),     // host_filter
    field(ALL, Fixed(1)), // operation
    field(ALL, Fixed(1)), // permission_type
];

/// An ACL to create has the same fields as a filter.
const CHANGE_ACLS: &[Field] = &[field(ALL, List(DESCRIBE_ACLS))];

const DESCRIBE_CLIENT_QUOTAS: &[Field] = &[
    field(
        ALL,
        List(&[
            field(ALL, Text),     // entity_type
            field(ALL, Fixed(1)), // match_type
            field(ALL, Text),     // match
        ]),
    ), // components
    field(ALL, Fixed(1)), // strict
];

const DESCRIBE_SCRAM: &[Field] = &[
    field(ALL, List(&[field(ALL, Text)])), // users
];

const ALTER_SCRAM: &[Field] = &[
    field(
        ALL,
        List(&[
            field(ALL, Text),     // name
            field(ALL, Fixed(1)), // mechanism
        ]),
    ), // deletions
    field(
        ALL,
        List(&[
            field(ALL, Text),     // name
            field(ALL, Fixed(1)), // mechanism
            field(ALL, Fixed(4)), // iterations
            field(ALL, Blob),     // salt
            field(ALL, Blob),     // salted_password
        ]),
    ), // upsertions
];

const DESCRIBE_CONFIGS: &[Field] = &[
    field(
        ALL,
        List(&[
            field(ALL, Fixed(1)),     // resource_type
            field(ALL, Text),         // resource_name
            field(ALL, Items(&Text)), // configuration_keys
        ]),
    ), // resources
    field(ALL, Fixed(1)),     // include_synonyms
    field(from(3), Fixed(1)), // include_documentation
];

const DESCRIBE_LOG_DIRS: &[Field] = &[
    field(
        ALL,
        List(&[
            field(ALL, Text),             // topic
            field(ALL, Items(&Fixed(4))), // partitions
        ]),
    ), // topics
];

const SASL_AUTHENTICATE: &[Field] = &[
    field(ALL, Blob), // auth_bytes
];

const CREATE_PARTITIONS: &[Field] = &[
    field(
        ALL,
        List(&[
            field(ALL, Text),     // name
            field(ALL, Fixed(4)), // count
            field(
                ALL,
                List(&[
                    field(ALL, Items(&Fixed(4))), // broker_ids
                ]),
            ), // assignments
        ]),
    ), // topics
    field(ALL, Fixed(4)), // timeout_ms
    field(ALL, Fixed(1)), // validate_only
];

const DELETE_GROUPS: &[Field] = &[
    field(ALL, Items(&Text)), // groups_names
];

const ALTER_CONFIGS: &[Field] = &[
    field(
        ALL,
        List(&[
            field(ALL, Fixed(1)), // resource_type
            field(ALL, Text),     // resource_name
            field(
                ALL,
                List(&[
                    field(ALL, Text), // name
                    field(ALL, Text), // value
                ]),
            ), // configs
        ]),
    ), // resources
    field(ALL, Fixed(1)), // validate_only
];

const INCREMENTAL_ALTER_CONFIGS: &[Field] = &[
    field(
        ALL,
        List(&[
            field(ALL, Fixed(1)), // resource_type
            field(ALL, Text),     // resource_name
            field(
                ALL,
                List(&[
                    field(ALL, Text),     // name
                    field(ALL, Fixed(1)), // config_operation
                    field(ALL, Text),     // value
                ]),
            ), // configs
        ]),
    ), // resources
    field(ALL, Fixed(1)), // validate_only
];

const ELECT_LEADERS: &[Field] = &[
    field(from(1), Fixed(1)), // election_type
    field(ALL, PARTITIONS),   // topic_partitions
    field(ALL, Fixed(4)),     // timeout_ms
];

const ALTER_PARTITION_REASSIGNMENTS: &[Field] = &[
    field(ALL, Fixed(4)),     // timeout_ms
    field(from(1), Fixed(1)), // allow_replication_factor_change
    field(
        ALL,
        List(&[
            field(ALL, Text), // name
            field(
                ALL,
                List(&[
                    field(ALL, Fixed(4)),         // partition_index
                    field(ALL, Items(&Fixed(4))), // replicas
                ]),
            ), // partitions
        ]),
    ), // topics
];

const LIST_PARTITION_REASSIGNMENTS: &[Field] = &[
    field(ALL, Fixed(4)), // timeout_ms
    field(
        ALL,
        List(&[
            field(ALL, Text),             // name
            field(ALL, Items(&Fixed(4))), // partition_indexes
        ]),
    ), // topics
];

const OFFSET_DELETE: &[Field] = &[
    field(ALL, Text), // group_id
    field(
        ALL,
        List(&[
            field(ALL, Text), // name
            field(
                ALL,
                List(&[
                    field(ALL, Fixed(4)), // partition_index
                ]),
            ), // partitions
        ]),
    ), // topics
];

const DESCRIBE_CLUSTER: &[Field] = &[
    field(ALL, Fixed(1)),     // include_cluster_authorized_operations
    field(from(1), Fixed(1)), // endpoint_type
    field(from(2), Fixed(1)), // include_fenced_brokers
];

const CONSUMER_GROUP_HEARTBEAT: &[Field] = &[
    field(ALL, Text),         // group_id
    field(ALL, Text),         // member_id
    field(ALL, Fixed(4)),     // member_epoch
    field(ALL, Text),         // instance_id
    field(ALL, Text),         // rack_id
    field(ALL, Fixed(4)),     // rebalance_timeout_ms
    field(ALL, Items(&Text)), // subscribed_topic_names
    field(from(1), Text),     // subscribed_topic_regex
    field(ALL, Text),         // server_assignor
    field(
        ALL,
        List(&[
            field(ALL, Fixed(16)),        // topic_id
            field(ALL, Items(&Fixed(4))), // partitions
        ]),
    ), // topic_partitions
];

const CONSUMER_GROUP_DESCRIBE: &[Field] = &[
    field(ALL, Items(&Text)), // group_ids
    field(ALL, Fixed(1)),     // include_authorized_operations
];

const SHARE_GROUP_HEARTBEAT: &[Field] = &[
    field(ALL, Text),         // group_id
    field(ALL, Text),         // member_id
    field(ALL, Fixed(4)),     // member_epoch
    field(ALL, Text),         // rack_id
    field(ALL, Items(&Text)), // subscribed_topic_names
];

const SHARE_FETCH: &[Field] = &[
    field(ALL, Text),                // group_id
    field(ALL, Text),                // member_id
    field(ALL, Fixed(4)),            // share_session_epoch
    field(ALL, Fixed(4)),            // max_wait_ms
    field(ALL, Fixed(4)),            // min_bytes
    field(ALL, Fixed(4)),            // max_bytes
    field(ALL, Fixed(4)),            // max_records
    field(ALL, Fixed(4)),            // batch_size
    field(from(2), Fixed(1)),        // share_acquire_mode
    field(from(2), Fixed(1)),        // is_renew_ack
    field(ALL, ACKNOWLEDGED_TOPICS), // topics
    field(
        ALL,
        List(&[
            field(ALL, Fixed(16)),        // topic_id
            field(ALL, Items(&Fixed(4))), // partitions
        ]),
    ), // forgotten_topics_data
];

const SHARE_ACKNOWLEDGE: &[Field] = &[
    field(ALL, Text),                // group_id
    field(ALL, Text),                // member_id
    field(ALL, Fixed(4)),            // share_session_epoch
    field(from(2), Fixed(1)),        // is_renew_ack
    field(ALL, ACKNOWLEDGED_TOPICS), // topics
];

const ACKNOWLEDGED_TOPICS: Kind = List(&[
    field(ALL, Fixed(16)), // topic_id
    field(
        ALL,
        List(&[
            field(ALL, Fixed(4)), // partition_index
            field(
                ALL,
                List(&[
                    field(ALL, Fixed(8)),         // first_offset
                    field(ALL, Fixed(8)),         // last_offset
                    field(ALL, Items(&Fixed(1))), // acknowledge_types
                ]),
            ), // acknowledgement_batches
        ]),
    ), // partitions
]);

const DESCRIBE_SHARE_GROUP_OFFSETS: &[Field] = &[
    field(
        ALL,
        List(&[
            field(ALL, Text),       // group_id
            field(ALL, PARTITIONS), // topics
        ]),
    ), // groups
];

const ALTER_SHARE_GROUP_OFFSETS: &[Field] = &[
    field(ALL, Text), // group_id
    field(
        ALL,
        List(&[
            field(ALL, Text), // topic_name
            field(
                ALL,
                List(&[
                    field(ALL, Fixed(4)), // partition_index
                    field(ALL, Fixed(8)), // start_offset
                ]),
            ), // partitions
        ]),
    ), // topics
];

const DELETE_SHARE_GROUP_OFFSETS: &[Field] = &[
    field(ALL, Text),                      // group_id
    field(ALL, List(&[field(ALL, Text)])), // topics
];

const ADD_PARTITIONS_TO_TXN: &[Field] = &[
    field(ALL, Text),       // transactional_id
    field(ALL, Fixed(8)),   // producer_id
    field(ALL, Fixed(2)),   // producer_epoch
    field(ALL, PARTITIONS), // topics
];

const ADD_OFFSETS_TO_TXN: &[Field] = &[
    field(ALL, Text),     // transactional_id
    field(ALL, Fixed(8)), // producer_id
    field(ALL, Fixed(2)), // producer_epoch
    field(ALL, Text),     // group_id
];

const END_TXN: &[Field] = &[
    field(ALL, Text),     // transactional_id
    field(ALL, Fixed(8)), // producer_id
    field(ALL, Fixed(2)), // producer_epoch
    field(ALL, Fixed(1)), // committed
];

const TXN_OFFSET_COMMIT: &[Field] = &[
    field(ALL, Text),         // transactional_id
    field(ALL, Text),         // group_id
    field(ALL, Fixed(8)),     // producer_id
    field(ALL, Fixed(2)),     // producer_epoch
    field(from(3), Fixed(4)), // generation_id
    field(from(3), Text),     // member_id
    field(from(3), Text),     // group_instance_id
    field(
        ALL,
        List(&[
            field(ALL, Text), // name
            field(
                ALL,
                List(&[
                    field(ALL, Fixed(4)),     // partition_index
                    field(ALL, Fixed(8)),     // committed_offset
                    field(from(2), Fixed(4)), // committed_leader_epoch
                    field(ALL, Text),         // committed_metadata
                ]),
            ), // partitions
        ]),
    ), // topics
];

const DESCRIBE_PRODUCERS: &[Field] = &[
    field(ALL, PARTITIONS), // topics
];

const DESCRIBE_TRANSACTIONS: &[Field] = &[
    field(ALL, Items(&Text)), // transactional_ids
];

const LIST_TRANSACTIONS: &[Field] = &[
    field(ALL, Items(&Text)),     // state_filters
    field(ALL, Items(&Fixed(8))), // producer_id_filters
    field(from(1), Fixed(8)),     // duration_filter
];

const PARTITIONS: Kind = List(&[
    field(ALL, Text),             // name
    field(ALL, Items(&Fixed(4))), // partition_indexes
]);
