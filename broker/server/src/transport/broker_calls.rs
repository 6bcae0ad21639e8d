//! Serves a tunnel that carries another broker's own calls. Mutual TLS has authenticated that broker, so the tunnel
//! starts without a token.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use felix_replication::Tunnel as Socket;
use felix_wire::error::{Code, Failure};
use felix_wire::extension::requests::{Ask, Reply};
use felix_wire::extension::{Extension, ExtensionFrame, Refused, Request};
use felix_wire::frame::Incoming;
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::tunnel::{IDLE, read, write};
use crate::operations::shared::BrokerContext;
use crate::operations::transactions::participant;

/// Runs each call on its own task, and answers in any order. The number of tasks is bounded,
/// because a coordinator has only one call in flight for each participant of a transaction, and a group's
/// shards send only a few messages a second.
pub(super) async fn serve(
    shared: &Arc<BrokerContext>,
    socket: Socket,
    first: ExtensionFrame,
    mut buffer: BytesMut,
) -> Option<()> {
    let (mut reader, mut writer) = tokio::io::split(socket);
    let (sender, mut answers) = mpsc::unbounded_channel();
    let reading = async move {
        let mut next = Some(Incoming::Extension(first));
        while let Some(Incoming::Extension(frame)) = next {
            let shared = Arc::clone(shared);
            let sender = sender.clone();
            tokio::spawn(async move { sender.send(answer(&shared, frame).await) });
            next = timeout(2 * IDLE, read(&mut reader, &mut buffer))
                .await
                .ok()
                .flatten();
        }
    };
    let writing = async {
        let mut frames = Vec::new();
        while answers.recv_many(&mut frames, 256).await > 0 {
            write(&mut writer, &std::mem::take(&mut frames).concat()).await?;
        }
        writer.shutdown().await.ok()
    };
    let (_, written) = tokio::join!(reading, writing);
    written
}

async fn answer(shared: &Arc<BrokerContext>, frame: ExtensionFrame) -> Bytes {
    let correlation = frame.correlation;
    let encoded = async {
        let Request::Call(call) = frame.request([Extension::Raw].into_iter().collect())? else {
            return Err(Failure::new(Code::InvalidRequest, "the frame is not a call").into());
        };
        let answer = participant::serve(shared, &call)
            .await
            .map_err(Failure::from)?;
        let reply = if matches!(call.ask, Ask::TransactionKnown(_)) {
            Reply::TransactionKnown(answer)
        } else if matches!(call.ask, Ask::ParticipantSchedule(_)) {
            Reply::ParticipantSchedule(answer)
        } else if matches!(call.ask, Ask::TransactionExpire(_)) {
            Reply::TransactionExpire(answer)
        } else if matches!(call.ask, Ask::GroupShare(_)) {
            Reply::GroupShare(answer)
        } else if matches!(call.ask, Ask::QueueHolds(_)) {
            Reply::QueueHolds(answer)
        } else if matches!(call.ask, Ask::QueueReaders(_)) {
            Reply::QueueReaders(answer)
        } else {
            Reply::ParticipantControl(answer)
        };
        let mut frame = BytesMut::new();
        let encoded = reply.encode_into(correlation, &mut frame);
        encoded.map_err(|error| Failure::new(Code::Internal, error.to_string()))?;
        Ok(frame.freeze())
    };
    encoded
        .await
        .unwrap_or_else(|refused: Refused| refused.encode(correlation))
}
