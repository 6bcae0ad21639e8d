//! DeleteGroups: deletes empty groups and their committed offsets.

use std::sync::Arc;

use felix_client::raw::KafkaDelete;
use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::{DeleteGroupsRequest, DeleteGroupsResponse, GroupId};

use super::super::once::once;
use super::super::{Head, RequestContext, share};
use super::call_each;
use crate::wire::codes::{GROUP_ID_NOT_FOUND, NONE};

pub(in super::super) async fn answer(
    context: Arc<RequestContext>,
    _head: Head,
    request: DeleteGroupsRequest,
) -> DeleteGroupsResponse {
    let asked = once(request.groups_names, GroupId::clone);
    let errors = call_each(
        &context,
        &asked,
        |groups| KafkaDelete { groups },
        |reply| reply.errors.iter().collect(),
    )
    .await;
    let mut results = Vec::with_capacity(asked.len());
    for (group, Ok(mut error) | Err(mut error)) in asked.into_iter().zip(errors) {
        if error == GROUP_ID_NOT_FOUND {
            let deleted = Box::pin(share::delete_group(&context, group.as_str())).await;
            error = deleted.map_or_else(|refused| refused.code, |()| NONE);
        }
        results.push(
            DeletableGroupResult::default()
                .with_group_id(group)
                .with_error_code(error),
        );
    }
    DeleteGroupsResponse::default().with_results(results)
}
