//! Combines the acknowledgements of a worker's jobs into few requests.

use tokio::sync::{mpsc, oneshot};

use super::retry::settled;
use super::settle::CLAIMS_PER_REQUEST;
use super::{Claim, Group};
use crate::error::{CallFailed, SettleFailed};

type Ack = (Claim, oneshot::Sender<Result<(), SettleFailed>>);

/// Acknowledges jobs of one shard. The broker's limit on claims bounds its queue.
#[derive(Clone, Debug)]
pub(super) struct Acks(mpsc::UnboundedSender<Ack>);

impl Acks {
    /// Starts a task that ends with the last clone.
    pub(super) fn start(group: Group, shard: u32, worker: String) -> Self {
        let (sender, mut queue) = mpsc::unbounded_channel::<Ack>();
        tokio::spawn(async move {
            let mut batch = Vec::new();
            while queue.recv_many(&mut batch, CLAIMS_PER_REQUEST).await > 0 {
                let claims: Vec<Claim> = batch.iter().map(|(claim, _)| *claim).collect();
                let outcome = group.ack(shard, &claims, Some(&worker)).await;
                for (claim, done) in batch.drain(..) {
                    let _ = done.send(match &outcome {
                        Ok(stale) => settled(
                            stale
                                .iter()
                                .filter(|it| it.claim == claim)
                                .cloned()
                                .collect(),
                        ),
                        Err(failed) => Err(failed.clone().into()),
                    });
                }
            }
        });
        Self(sender)
    }

    pub(super) async fn ack(&self, claim: Claim) -> Result<(), SettleFailed> {
        let (done, outcome) = oneshot::channel();
        let _ = self.0.send((claim, done));
        outcome.await.map_err(|_| CallFailed::Unanswered {
            why: "the runtime shut down".to_owned(),
            changes: true,
        })?
    }
}
