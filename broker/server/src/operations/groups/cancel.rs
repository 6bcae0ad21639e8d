//! Cancels a scheduled record whose shard the client does not know.

use std::sync::Arc;

use felix_engine::groups::{GroupReply, GroupRequest};
use felix_wire::error::{Code, Failure, Retry};
use tokio::sync::oneshot;

use super::{OnGroupReply, admit};
use crate::logs::stream::StreamHandle;
use crate::operations::client::Client;
use crate::operations::permissions::check_group;

type ShardAnswer = oneshot::Receiver<Result<GroupReply, Failure>>;

/// Submits a cancellation to every shard that may have the record. `done` is called once all of them have answered.
pub(super) async fn everywhere(
    client: &Arc<Client>,
    handle: &Arc<StreamHandle>,
    cancel: GroupRequest,
    done: impl OnGroupReply,
) {
    match submit(client, handle, cancel).await {
        Ok(answers) => drop(tokio::spawn(gather(answers, done))),
        Err(failure) => done(Err(failure)),
    }
}

async fn submit(
    client: &Arc<Client>,
    handle: &Arc<StreamHandle>,
    cancel: GroupRequest,
) -> Result<Vec<ShardAnswer>, Failure> {
    check_group(&client.principal, &handle.spec().id, &cancel)?;
    // Wait for earlier requests first, because one of them may be about to create a group log. The cancellation itself
    // never creates a group log.
    client.router.settle().await;
    let streams = Arc::clone(&client.shared.shards);
    let task_handle = Arc::clone(handle);
    let shards = tokio::task::spawn_blocking(move || streams.with_group_log(&task_handle)).await;
    let message = "looking for the schedules was interrupted";
    let shards =
        shards.map_err(|_| Failure::new(Code::Internal, message).with_retry(Retry::Retry))?;
    let mut answers = Vec::new();
    for shard in shards {
        let (sender, answer) = oneshot::channel();
        let mut admitted = admit(client, handle, shard, cancel.clone())?;
        admitted.may_forward = true;
        let done = |outcome| drop(sender.send(outcome));
        admitted.submit(client, handle, done).await;
        answers.push(answer);
    }
    Ok(answers)
}

async fn gather(answers: Vec<ShardAnswer>, done: impl OnGroupReply) {
    let mut existed = false;
    for answer in answers {
        match answer.await {
            Ok(Ok(reply)) => existed |= matches!(reply, GroupReply::Cancelled { existed: true }),
            Ok(Err(failure)) => return done(Err(failure)),
            // Returning drops `done`, which tells the client that the outcome is unknown.
            Err(_) => return,
        }
    }
    done(Ok(GroupReply::Cancelled { existed }));
}
