//! Takes calls to the coordinators of Kafka groups and of native members.

use std::sync::Arc;

use felix_model::ShardIndex;
use felix_wire::error::Failure;
use tokio::sync::oneshot;

use crate::logs::coordinator::CoordinatorShard;
use crate::logs::stream::StreamSpec;
use crate::logs::stream::shard::StreamActor;
use crate::operations::client::Client;
use crate::operations::submit::{self, Request, Target, interrupted};

/// A call that a coordinator serves. Exactly one of the methods consumes it.
pub(crate) trait CoordinatorCall: Send + 'static {
    fn serve(
        self,
        client: &Client,
        coordinator: Arc<CoordinatorShard>,
    ) -> impl Future<Output = ()> + Send;
    fn refuse(self, failure: Failure);
}

/// Submits a call to the coordinator of a shard, without waiting for its answer.
pub(crate) async fn submit(client: &Arc<Client>, shard: ShardIndex, call: impl CoordinatorCall) {
    let to = Target {
        client,
        handle: client.shared.coordinators.handle(&client.shared.shards),
        shard,
    };
    submit::submit(to, ToCoordinator(call)).await;
}

/// Waits for the coordinator of a shard. Fails with `not_leader` if that is another broker.
pub(crate) async fn of_shard(
    client: &Arc<Client>,
    shard: ShardIndex,
) -> Result<Arc<CoordinatorShard>, Failure> {
    let (sender, coordinator) = oneshot::channel();
    submit(client, shard, sender).await;
    coordinator.await.map_err(|_| interrupted())?
}

impl CoordinatorCall for oneshot::Sender<Result<Arc<CoordinatorShard>, Failure>> {
    async fn serve(self, _: &Client, coordinator: Arc<CoordinatorShard>) {
        drop(self.send(Ok(coordinator)));
    }

    fn refuse(self, failure: Failure) {
        drop(self.send(Err(failure)));
    }
}

struct ToCoordinator<C>(C);

impl<C: CoordinatorCall> Request for ToCoordinator<C> {
    type Spec = StreamSpec;

    /// An estimate. A call keeps its whole frame in memory, but the frame's size is not known here.
    fn bytes(&self) -> usize {
        64 * 1024
    }

    async fn serve(self, to: Target<'_, StreamSpec>, actor: &Arc<StreamActor>) {
        let shared = &to.client.shared;
        let opening = shared
            .coordinators
            .of_open_shard(&shared.shards, to.shard, actor);
        match opening.await {
            Ok(coordinator) => self.0.serve(to.client, coordinator).await,
            Err(failure) => self.0.refuse(failure),
        }
    }

    fn refuse(self, _: Target<'_, StreamSpec>, failure: Failure) {
        self.0.refuse(failure);
    }
}
