//! Asks a peer for the time on its system's clock. Each probe has a new connection, so it also shows that the peer
//! accepts connections.

use std::io;
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::codec::PING_FRAME;
use crate::context::wall_clock;
use crate::limits::SILENCE;
use crate::peers::Tunnel;

/// The length field of the answer.
const ANSWER_BYTES: u32 = 8;

/// Returns the peer's time since 1970 at the moment of the return, to within half a round trip.
pub(crate) async fn ask(mut stream: Tunnel) -> io::Result<Duration> {
    let asked = Instant::now();
    stream.write_all(&PING_FRAME).await?;
    stream.flush().await?;
    if stream.read_u32().await? != ANSWER_BYTES {
        return Err(io::ErrorKind::InvalidData.into());
    }
    Ok(Duration::from_millis(stream.read_u64().await?) + asked.elapsed() / 2)
}

pub(crate) async fn answer(mut stream: Tunnel) -> io::Result<()> {
    timeout(SILENCE, stream.read_u32()).await??;
    let frame = [
        &ANSWER_BYTES.to_be_bytes()[..],
        &wall_clock().0.to_be_bytes(),
    ]
    .concat();
    stream.write_all(&frame).await?;
    stream.flush().await
}
