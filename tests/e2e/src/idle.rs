//! Measures the memory cost of idle connections, from a node's resident size before and after they connect.

use felix_client::Client;

use crate::raw::{Stream, Wire, WireFailed};
use crate::{Home, Node, NodeFailed};

/// Streams that the published client opens and authenticates on each connection before it does anything.
const PUBLISHED_STREAMS: usize = 41;

/// Connections opened before the first measurement, so that one-time allocations do not count.
const WARM: usize = 16;

/// The most concurrent handshakes.
const AT_ONCE: usize = 16;

/// Why the measurement failed.
#[derive(Debug, thiserror::Error)]
pub enum NotMeasured {
    /// The node failed.
    #[error(transparent)]
    Node(#[from] NodeFailed),
    /// A connection failed.
    #[error(transparent)]
    Wire(#[from] WireFailed),
    /// The process's memory use cannot be read.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// A task of this program failed.
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

/// A node's resident size in bytes, before, during and after idle connections.
#[derive(Clone, Copy, Debug)]
pub struct Grown {
    /// The number of connections.
    pub connections: usize,
    /// The number of QUIC streams on each connection.
    pub streams: usize,
    /// The size before they opened.
    pub before: u64,
    /// The size while they were open.
    pub after: u64,
    /// The size after they closed.
    pub gone: u64,
}

/// Measures `count` connections to a fresh node: first like our client's, then like the published client's.
pub async fn run(home: &Home, count: usize) -> Result<[Grown; 2], NotMeasured> {
    let node = home.start().await?;
    let ours = measure(&node, count, 1, client).await?;
    node.stop().await?;
    let node = home.start().await?;
    let published = measure(&node, count, PUBLISHED_STREAMS, wire).await?;
    node.stop().await?;
    Ok([ours, published])
}

async fn client(builder: felix_client::Builder, _: crate::Ready) -> Result<Client, NotMeasured> {
    Ok(builder.connect().await.map_err(NodeFailed::from)?)
}

async fn wire(
    _: felix_client::Builder,
    ready: crate::Ready,
) -> Result<(Wire, Vec<Stream>), NotMeasured> {
    let wire = Wire::connect(&ready).await?;
    let mut streams = Vec::new();
    for _ in 0..PUBLISHED_STREAMS {
        streams.push(wire.authenticated().await?);
    }
    Ok((wire, streams))
}

async fn measure<T, F>(
    node: &Node,
    connections: usize,
    streams: usize,
    connect: fn(felix_client::Builder, crate::Ready) -> F,
) -> Result<Grown, NotMeasured>
where
    T: Send + 'static,
    F: Future<Output = Result<T, NotMeasured>> + Send + 'static,
{
    let _warm = connect_many(node, WARM, connect).await?;
    let before = node.resident_bytes()?;
    let idle = connect_many(node, connections, connect).await?;
    let after = node.resident_bytes()?;
    drop(idle);
    // Dropping the connections closes them. Wait until the node's metric shows that.
    let left = crate::eventually(|| async {
        let open = node.metric("felix_broker_connections").await.ok()?;
        (open <= WARM as f64).then_some(())
    });
    left.await;
    Ok(Grown {
        connections,
        streams,
        before,
        after,
        gone: node.resident_bytes()?,
    })
}

async fn connect_many<T, F>(
    node: &Node,
    count: usize,
    connect: fn(felix_client::Builder, crate::Ready) -> F,
) -> Result<Vec<T>, NotMeasured>
where
    T: Send + 'static,
    F: Future<Output = Result<T, NotMeasured>> + Send + 'static,
{
    let mut arriving = tokio::task::JoinSet::new();
    let mut here = Vec::with_capacity(count);
    for number in 0..count {
        if number >= AT_ONCE
            && let Some(arrived) = arriving.join_next().await
        {
            here.push(arrived??);
        }
        arriving.spawn(connect(node.builder(), node.ready().clone()));
    }
    while let Some(arrived) = arriving.join_next().await {
        here.push(arrived??);
    }
    Ok(here)
}

impl Grown {
    /// Prints the result on one line.
    pub fn print(&self) {
        let grown = self.after.saturating_sub(self.before);
        println!(
            "{} connections with {} authenticated streams each: {:.1} MB more ({} before, {} \
             after, {} after closing), {} bytes per connection",
            self.connections,
            self.streams,
            megabytes(grown),
            megabytes(self.before),
            megabytes(self.after),
            megabytes(self.gone),
            grown / (self.connections.max(1) as u64),
        );
    }
}

/// Millions of bytes, to a tenth.
#[expect(clippy::cast_precision_loss, reason = "shown to a tenth of a million")]
fn megabytes(bytes: u64) -> f64 {
    (bytes as f64 / 100_000.0).round() / 10.0
}
