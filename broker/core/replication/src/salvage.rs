//! Asks a peer for intact batches, and answers such requests.
//!
//! A broker answers by reading the log's files directly. It must not wait for the log's task, which may itself be
//! waiting for a peer.

use std::io;

use felix_engine::replica::{History, MemberId};
use felix_journal::replica::Salvaged;
use felix_model::Offset;
use felix_model::codec::layout;
use rustls::AlertDescription;
use tokio::time::timeout;

use crate::checksums::{receive, send};
use crate::codec::LogName;
use crate::context::blocking;
use crate::limits::{SALVAGE_WAIT, SILENCE};
use crate::options::LogId;
use crate::peers::{Inbox, Tunnel};

/// A request for intact batches.
#[derive(Debug, PartialEq)]
pub(crate) struct Request {
    pub(crate) log: LogId,
    pub(crate) from: Offset,
    /// The generations of the requester's copy.
    pub(crate) history: History,
}

layout! { Request { log as LogName, from, history } }

/// Waits for `connecting` to open a connection, sends one request on it, and returns the answer.
pub(crate) async fn ask(
    connecting: impl Future<Output = io::Result<Tunnel>>,
    request: &Request,
) -> io::Result<Salvaged> {
    let mut peer = match connecting.await {
        Err(error) if is_older_release(&error) => return Ok(Salvaged::Gone),
        connected => connected?,
    };
    timeout(SILENCE, send(&mut peer, request)).await??;
    timeout(SALVAGE_WAIT, receive(&mut peer)).await?
}

fn is_older_release(error: &io::Error) -> bool {
    let refusal = rustls::Error::AlertReceived(AlertDescription::NoApplicationProtocol);
    error
        .get_ref()
        .and_then(|cause| cause.downcast_ref::<rustls::Error>())
        == Some(&refusal)
}

/// Answers one request.
pub(crate) async fn answer(mut peer: Tunnel, id: MemberId, logs: &dyn Inbox) -> io::Result<()> {
    let Request { log, from, history } = timeout(SILENCE, receive(&mut peer)).await??;
    let salvaged = match logs.repairs(id, &log) {
        Some(repairs) => blocking(move || repairs.salvage(from, &history)).await,
        None => Salvaged::Unreadable,
    };
    timeout(SALVAGE_WAIT, send(&mut peer, &salvaged)).await?
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use felix_model::Generation;
    use felix_model::batch::control_batch;
    use felix_model::codec::{Cursor, Field};

    use super::*;

    fn check<T: Field + PartialEq + std::fmt::Debug>(message: &T) {
        let mut intact = Vec::new();
        message.put(&mut intact);
        assert_eq!(Bytes::from(intact.clone()).field().as_ref(), Some(message));
        for bit in 0..intact.len() * 8 {
            let mut damaged = intact.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            Bytes::from(damaged).field::<T>();
            let cut = &mut Bytes::copy_from_slice(&intact[..bit / 8]);
            assert_ne!(cut.field().as_ref(), Some(message));
        }
    }

    #[test]
    fn a_message_decodes_only_when_whole_and_no_flipped_bit_panics() {
        let history = History::from(vec![(Generation(1), Offset(0)), (Generation(4), Offset(7))]);
        check(&Request {
            log: "log".into(),
            from: Offset(9),
            history,
        });
        let batch = control_batch(2, 0, b"value").unwrap().freeze();
        check(&Salvaged::Batches(vec![batch.clone(), batch]));
        for answer in [Salvaged::Gone, Salvaged::Behind, Salvaged::Unreadable] {
            check(&answer);
        }
    }
}
