//! Decodes a request as a connection would, for the fuzz target and the replay of its corpus.

use bytes::Bytes;
use kafka_protocol::messages;

use super::{Call, Head, Unreadable, decode};
use crate::wire::api::Api;
use crate::wire::header::{HEADER_BYTES_MIN, Header};

/// Whether a frame, without its length prefix, is a well-formed request of a supported API and version. For any input,
/// it terminates and allocates at most a few times the frame's length.
#[must_use]
pub fn readable(frame: &[u8]) -> bool {
    if frame.len() < HEADER_BYTES_MIN {
        return false;
    }
    let Ok((header, body)) = Header::read(Bytes::copy_from_slice(frame)) else {
        return false;
    };
    let Some(api) = Api::from_key(header.key) else {
        return false;
    };
    let call = Call {
        head: Head {
            api,
            version: header.version,
            correlation: header.correlation,
            client_id: header.client_id,
        },
        body,
    };
    if api == Api::ApiVersions {
        return super::api_versions::answer(&call).is_ok();
    }
    api.serves(header.version) && decodes(call).is_ok()
}

fn decodes(call: Call) -> Result<(), Unreadable> {
    match call.head.api {
        Api::Produce => super::produce::readable(call),
        Api::Fetch => super::fetch::readable(call),
        Api::ListOffsets => decode::<messages::ListOffsetsRequest>(&call).map(drop),
        Api::Metadata => decode::<messages::MetadataRequest>(&call).map(drop),
        Api::OffsetCommit => decode::<messages::OffsetCommitRequest>(&call).map(drop),
        Api::OffsetFetch => decode::<messages::OffsetFetchRequest>(&call).map(drop),
        Api::FindCoordinator => decode::<messages::FindCoordinatorRequest>(&call).map(drop),
        Api::JoinGroup => decode::<messages::JoinGroupRequest>(&call).map(drop),
        Api::Heartbeat => decode::<messages::HeartbeatRequest>(&call).map(drop),
        Api::LeaveGroup => decode::<messages::LeaveGroupRequest>(&call).map(drop),
        Api::SyncGroup => decode::<messages::SyncGroupRequest>(&call).map(drop),
        Api::DescribeGroups => decode::<messages::DescribeGroupsRequest>(&call).map(drop),
        Api::ListGroups => decode::<messages::ListGroupsRequest>(&call).map(drop),
        Api::SaslHandshake => decode::<messages::SaslHandshakeRequest>(&call).map(drop),
        Api::ApiVersions => decode::<messages::ApiVersionsRequest>(&call).map(drop),
        Api::CreateTopics => decode::<messages::CreateTopicsRequest>(&call).map(drop),
        Api::DeleteTopics => decode::<messages::DeleteTopicsRequest>(&call).map(drop),
        Api::DeleteRecords => decode::<messages::DeleteRecordsRequest>(&call).map(drop),
        Api::InitProducerId => decode::<messages::InitProducerIdRequest>(&call).map(drop),
        Api::OffsetForLeaderEpoch => {
            decode::<messages::OffsetForLeaderEpochRequest>(&call).map(drop)
        }
        Api::DescribeAcls => decode::<messages::DescribeAclsRequest>(&call).map(drop),
        Api::CreateAcls => decode::<messages::CreateAclsRequest>(&call).map(drop),
        Api::DeleteAcls => decode::<messages::DeleteAclsRequest>(&call).map(drop),
        Api::DescribeClientQuotas => {
            decode::<messages::DescribeClientQuotasRequest>(&call).map(drop)
        }
        Api::DescribeUserScramCredentials => {
            decode::<messages::DescribeUserScramCredentialsRequest>(&call).map(drop)
        }
        Api::AlterUserScramCredentials => {
            decode::<messages::AlterUserScramCredentialsRequest>(&call).map(drop)
        }
        Api::DescribeConfigs => decode::<messages::DescribeConfigsRequest>(&call).map(drop),
        Api::DescribeLogDirs => decode::<messages::DescribeLogDirsRequest>(&call).map(drop),
        Api::SaslAuthenticate => decode::<messages::SaslAuthenticateRequest>(&call).map(drop),
        Api::CreatePartitions => decode::<messages::CreatePartitionsRequest>(&call).map(drop),
        Api::DeleteGroups => decode::<messages::DeleteGroupsRequest>(&call).map(drop),
        Api::AlterConfigs => decode::<messages::AlterConfigsRequest>(&call).map(drop),
        Api::IncrementalAlterConfigs => {
            decode::<messages::IncrementalAlterConfigsRequest>(&call).map(drop)
        }
        Api::ListPartitionReassignments => {
            decode::<messages::ListPartitionReassignmentsRequest>(&call).map(drop)
        }
        Api::AlterPartitionReassignments => {
            decode::<messages::AlterPartitionReassignmentsRequest>(&call).map(drop)
        }
        Api::ElectLeaders => decode::<messages::ElectLeadersRequest>(&call).map(drop),
        Api::OffsetDelete => decode::<messages::OffsetDeleteRequest>(&call).map(drop),
        Api::DescribeCluster => decode::<messages::DescribeClusterRequest>(&call).map(drop),
        Api::ConsumerGroupHeartbeat => {
            decode::<messages::ConsumerGroupHeartbeatRequest>(&call).map(drop)
        }
        Api::ConsumerGroupDescribe => {
            decode::<messages::ConsumerGroupDescribeRequest>(&call).map(drop)
        }
        Api::ShareGroupHeartbeat => decode::<messages::ShareGroupHeartbeatRequest>(&call).map(drop),
        Api::ShareGroupDescribe => decode::<messages::ShareGroupDescribeRequest>(&call).map(drop),
        Api::ShareFetch | Api::ShareAcknowledge => super::share::readable(call),
        Api::DescribeShareGroupOffsets => super::share::decode_describe(call).map(drop),
        Api::AlterShareGroupOffsets => {
            decode::<messages::AlterShareGroupOffsetsRequest>(&call).map(drop)
        }
        Api::DeleteShareGroupOffsets => {
            decode::<messages::DeleteShareGroupOffsetsRequest>(&call).map(drop)
        }
        Api::AddPartitionsToTxn => decode::<messages::AddPartitionsToTxnRequest>(&call).map(drop),
        Api::AddOffsetsToTxn => decode::<messages::AddOffsetsToTxnRequest>(&call).map(drop),
        Api::EndTxn => decode::<messages::EndTxnRequest>(&call).map(drop),
        Api::TxnOffsetCommit => decode::<messages::TxnOffsetCommitRequest>(&call).map(drop),
        Api::DescribeProducers => decode::<messages::DescribeProducersRequest>(&call).map(drop),
        Api::DescribeTransactions => {
            decode::<messages::DescribeTransactionsRequest>(&call).map(drop)
        }
        Api::ListTransactions => decode::<messages::ListTransactionsRequest>(&call).map(drop),
    }
}
