//! Asks the brokers about a stream's contents and limits.

use felix_client::Client;
use felix_client::raw::{List, RawDescribe, StreamName};

/// The largest record that a stream accepts, if the broker tells.
pub(super) async fn record_bytes_max(
    client: &Client,
    namespace: &str,
    stream: &str,
) -> Option<usize> {
    let name = StreamName {
        namespace: namespace.into(),
        stream: stream.into(),
    };
    let ask = RawDescribe {
        streams: Some(List::build([name]).ok()?),
        want_shards: false,
    };
    let described = client.raw().describe(ask).await.ok()?;
    Some(described.streams.iter().next()?.max_record_bytes as usize)
}
