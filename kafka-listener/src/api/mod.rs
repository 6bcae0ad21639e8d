//! Decodes each request, dispatches it to the module for its API, and encodes the response.

mod acls;
mod admin;
pub(crate) mod api_versions;
mod brokers;
mod cluster;
mod configs;
mod coordinator;
mod create_topics;
mod delete_records;
mod delete_topics;
pub(crate) mod fetch;
mod groups;
mod leader_epoch;
mod list_offsets;
mod log_dirs;
mod metadata;
mod once;
mod partitions;
mod placement;
mod produce;
mod producer_id;
mod quotas;
mod readable;
mod reassignments;
mod scram;
pub(crate) mod settings;
mod settings_table;
mod shards;
pub(crate) mod share;
mod transactions;

pub use self::readable::readable;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use felix_client::CallFailed;
use kafka_protocol::protocol::{Decodable, Encodable, StrBytes};

use crate::connection::{Pending, Weight, Work};
use crate::limits::GATHERED_AT_ONCE;
use crate::listener::ListenerContext;
use crate::login::SharedLogin;
use crate::sasl::SaslOutcome;
use crate::topics::Topics;
use crate::wire::api::{Api, flexible_answer_header, flexible_request};
use crate::wire::guard;
use crate::wire::read::Malformed;
use crate::wire::write::Writer;

/// The fields of a request's header.
#[derive(Clone, Debug)]
pub(crate) struct Head {
    pub(crate) api: Api,
    pub(crate) version: i16,
    pub(crate) correlation: i32,
    pub(crate) client_id: Bytes,
}

/// A request: its head, and the bytes of its body.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub(crate) head: Head,
    pub(crate) body: Bytes,
}

/// The context of one connection's requests: its login and the listener's shared state.
#[derive(Debug)]
pub(crate) struct RequestContext {
    pub(crate) shared: Arc<ListenerContext>,
    pub(crate) login: Arc<SharedLogin>,
    pub(crate) peer: SocketAddr,
    /// Held while a produce request sends its batches, so that the next request's batches cannot overtake them.
    pub(crate) turn: tokio::sync::Mutex<()>,
    gaps: produce::Gaps,
    /// The connection's transaction state. Each transaction request takes this lock first, so these requests run one at
    /// a time and in order.
    transactions: Arc<tokio::sync::Mutex<transactions::Session>>,
    share_sessions: Arc<share::SessionOwner>,
    /// Whether the listener must rewind this client's committed offsets after a log truncation. See
    /// `groups/lost_tail.rs`.
    pub(crate) needs_rewind: AtomicBool,
}

/// An encoded response.
#[derive(Debug, Default)]
pub(crate) struct EncodedResponse {
    /// The bytes, including the length prefix. Empty for a request that gets no response.
    pub(crate) parts: Vec<Bytes>,
    /// How long the connection stops reading after this response.
    pub(crate) throttle: Duration,
    /// Whether the connection closes after this response.
    pub(crate) close: bool,
    /// The outcome of a SASL step.
    pub(crate) login: Option<SaslOutcome>,
}

/// Why a request cannot be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unreadable {
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error("{0}")]
    Undecodable(String),
}

impl RequestContext {
    /// Creates the context for a login. `before` is the context of the connection's previous login. If the tenant is
    /// the same, the new context keeps its transaction state and share sessions.
    pub(crate) fn new(
        shared: &Arc<ListenerContext>,
        login: Arc<SharedLogin>,
        peer: SocketAddr,
        before: Option<&Self>,
    ) -> Arc<Self> {
        let before = before.filter(|before| before.login.tenant() == login.tenant());
        Arc::new(Self {
            shared: Arc::clone(shared),
            login,
            peer,
            turn: tokio::sync::Mutex::new(()),
            gaps: produce::Gaps::default(),
            transactions: before.map_or_else(Arc::default, |it| Arc::clone(&it.transactions)),
            share_sessions: before.map_or_else(
                || Arc::new(share::SessionOwner::new(&shared.share_sessions)),
                |it| Arc::clone(&it.share_sessions),
            ),
            needs_rewind: AtomicBool::new(false),
        })
    }

    /// The tenant's topics in the listener's copy of the catalogue.
    pub(crate) fn topics(&self) -> Arc<Topics> {
        self.shared.names.topics(self.login.tenant())
    }

    /// The tenant's topics. Refreshes the catalogue first if one of `names` is unknown.
    pub(crate) async fn topics_with<'a>(
        &self,
        names: impl Iterator<Item = &'a str>,
    ) -> Arc<Topics> {
        self.shared
            .names
            .topics_with(self.login.tenant(), names)
            .await
    }
}

/// Decodes a request from a logged-in client and returns the future that answers it.
///
/// # Errors
/// [`Unreadable`] if the request is malformed.
pub(crate) fn begin(
    context: &Arc<RequestContext>,
    call: Call,
) -> Result<Work<EncodedResponse>, Unreadable> {
    match call.head.api {
        Api::Produce => produce::begin(context, call),
        Api::Fetch => fetch::begin(context, call),
        Api::Metadata => run(context, call, metadata::answer),
        Api::FindCoordinator => run(context, call, coordinator::answer),
        Api::DescribeCluster => run(context, call, cluster::answer),
        Api::DescribeConfigs => run(context, call, configs::answer),
        Api::AlterConfigs => run(context, call, configs::replace),
        Api::IncrementalAlterConfigs => run(context, call, configs::alter),
        Api::CreateTopics => run(context, call, create_topics::answer),
        Api::DeleteTopics => run(context, call, delete_topics::answer),
        Api::CreatePartitions => run(context, call, partitions::answer),
        Api::ListOffsets => run(context, call, list_offsets::answer),
        Api::OffsetForLeaderEpoch => run(context, call, leader_epoch::answer),
        Api::InitProducerId => {
            run_throttled(context, call, producer_id::answer, |it| it.throttle_time_ms)
        }
        Api::DeleteRecords => run(context, call, delete_records::answer),
        Api::DescribeLogDirs => run(context, call, log_dirs::answer),
        Api::DescribeAcls => run(context, call, acls::describe),
        Api::CreateAcls => run(context, call, acls::create),
        Api::DeleteAcls => run(context, call, acls::delete),
        Api::DescribeClientQuotas => run(context, call, quotas::answer),
        Api::DescribeUserScramCredentials => run(context, call, scram::describe),
        Api::AlterUserScramCredentials => run(context, call, scram::alter),
        Api::ListPartitionReassignments => run(context, call, reassignments::answer),
        Api::AlterPartitionReassignments => run(context, call, placement::alter),
        Api::ElectLeaders => run(context, call, placement::elect),
        Api::JoinGroup => run(context, call, groups::join_group),
        Api::SyncGroup => run(context, call, groups::sync_group),
        Api::Heartbeat => run(context, call, groups::heartbeat),
        Api::LeaveGroup => run(context, call, groups::leave_group),
        Api::OffsetCommit => run(context, call, groups::offset_commit),
        Api::OffsetFetch => run(context, call, groups::offset_fetch),
        Api::OffsetDelete => run(context, call, groups::offset_delete),
        Api::DescribeGroups => run(context, call, groups::describe_groups),
        Api::ListGroups => run(context, call, groups::list_groups),
        Api::DeleteGroups => run(context, call, groups::delete_groups),
        Api::ConsumerGroupHeartbeat => run(context, call, groups::consumer_heartbeat),
        Api::ConsumerGroupDescribe => run(context, call, groups::consumer_describe),
        Api::ShareGroupHeartbeat => run(context, call, share::heartbeat),
        Api::ShareGroupDescribe => run(context, call, share::describe),
        Api::ShareFetch | Api::ShareAcknowledge => share::begin(context, call),
        Api::DescribeShareGroupOffsets => share::describe_offsets(context, call),
        Api::AlterShareGroupOffsets => run(context, call, share::alter_offsets),
        Api::DeleteShareGroupOffsets => run(context, call, share::delete_offsets),
        Api::AddPartitionsToTxn => run(context, call, transactions::add_partitions),
        Api::AddOffsetsToTxn => run(context, call, transactions::add_offsets),
        Api::EndTxn => run_throttled(context, call, transactions::end, |it| it.throttle_time_ms),
        Api::TxnOffsetCommit => run(context, call, transactions::commit_offsets),
        Api::DescribeProducers => run(context, call, transactions::describe_producers),
        Api::DescribeTransactions => run(context, call, transactions::describe),
        Api::ListTransactions => run(context, call, transactions::list),
        // The `connection` module answers these requests, so they never arrive here.
        Api::ApiVersions | Api::SaslHandshake | Api::SaslAuthenticate => Err(
            Unreadable::Undecodable("the connection must handle this request itself".into()),
        ),
    }
}

/// Decodes a request, runs its handler and encodes the response.
fn run<Q, A, W>(
    context: &Arc<RequestContext>,
    call: Call,
    answer: fn(Arc<RequestContext>, Head, Q) -> W,
) -> Result<Work<EncodedResponse>, Unreadable>
where
    Q: Decodable,
    A: Encodable + Default + 'static,
    W: Future<Output = A> + Send + 'static,
{
    run_throttled(context, call, answer, |_| 0)
}

/// Like [`run`], and then pauses the connection for the response's throttle time.
fn run_throttled<Q, A, W>(
    context: &Arc<RequestContext>,
    call: Call,
    answer: fn(Arc<RequestContext>, Head, Q) -> W,
    throttle_ms: impl FnOnce(&A) -> i32 + Send + 'static,
) -> Result<Work<EncodedResponse>, Unreadable>
where
    Q: Decodable,
    A: Encodable + Default + 'static,
    W: Future<Output = A> + Send + 'static,
{
    let request = decode::<Q>(&call)?;
    let context = Arc::clone(context);
    let head = call.head;
    let work = answer(Arc::clone(&context), head.clone(), request);
    Ok(Box::pin(async move {
        let body = work.await;
        let answer = encode(&head, &body).unwrap_or_else(|why| {
            context.shared.metrics.unencodable.increment(1);
            unencodable::<A>(&head, &why)
        });
        let throttle = Duration::from_millis(throttle_ms(&body).unsigned_abs().into());
        EncodedResponse { throttle, ..answer }
    }))
}

/// Checks a request's counts and lengths, then decodes it.
///
/// # Errors
/// [`Unreadable`] if the request is malformed.
pub(crate) fn decode<Q: Decodable>(call: &Call) -> Result<Q, Unreadable> {
    let Head { api, version, .. } = call.head;
    guard::check(api, version, &call.body)?;
    let mut body = call.body.clone();
    Q::decode(&mut body, version).map_err(|error| Unreadable::Undecodable(error.to_string()))
}

/// Writes an answer with its length and header.
///
/// # Errors
/// If the response sets a field that its version does not have.
pub(crate) fn encode<A: Encodable>(head: &Head, body: &A) -> Result<EncodedResponse, String> {
    let wrong = |error: &dyn std::fmt::Display| error.to_string();
    let size = body
        .compute_size(head.version)
        .map_err(|error| wrong(&error))?;
    let mut out = answer_head(head, size);
    let header = out.len() - 4;
    body.encode(&mut out, head.version)
        .map_err(|error| wrong(&error))?;
    let length = out.len() - 4;
    debug_assert_eq!(
        length,
        header + size,
        "the encoded size differs from the computed size"
    );
    set_length(&mut out, length);
    Ok(EncodedResponse::of(out.freeze()))
}

/// Starts a response with a length placeholder and the header, and reserves `room` bytes for the body.
pub(crate) fn answer_head(head: &Head, room: usize) -> BytesMut {
    let mut out = BytesMut::with_capacity(room + 9);
    out.put_i32(0);
    out.put_i32(head.correlation);
    if flexible_answer_header(head.api, head.version) {
        out.put_u8(0);
    }
    out
}

/// Starts a response that is encoded by hand.
fn start(head: &Head) -> Writer {
    let mut writer = Writer::new(flexible_request(head.api, head.version), 0);
    writer.out = answer_head(head, 0);
    writer
}

/// Ends a response that [`start`] began.
fn finish(Writer { mut out, .. }: Writer) -> EncodedResponse {
    let length = out.len() - 4;
    set_length(&mut out, length);
    EncodedResponse::of(out.freeze())
}

/// Fills in the length placeholder at the start of a response.
pub(crate) fn set_length(out: &mut BytesMut, length: usize) {
    let length = u32::try_from(length).unwrap_or(u32::MAX);
    if let Some(place) = out.first_chunk_mut() {
        *place = length.to_be_bytes();
    }
}

/// Logs a response that cannot be encoded, which is a bug, and returns an empty response that the client can parse.
fn unencodable<A: Encodable + Default>(head: &Head, why: &str) -> EncodedResponse {
    tracing::error!(
        api = head.api.name(),
        version = head.version,
        why,
        "cannot encode a response"
    );
    encode(head, &A::default()).unwrap_or_else(|_| EncodedResponse {
        close: true,
        ..EncodedResponse::default()
    })
}

impl EncodedResponse {
    /// The length in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.parts.iter().map(Bytes::len).sum()
    }

    /// A response that leaves the connection open.
    pub(crate) fn of(bytes: Bytes) -> Self {
        Self {
            parts: vec![bytes],
            ..Self::default()
        }
    }
}

/// The cluster id that clients see. Each tenant has its own.
pub(crate) fn cluster_id(context: &RequestContext) -> String {
    let tenant = context.login.tenant();
    match context.shared.names.catalogue().cluster().id() {
        Some(id) => format!("felix.{tenant}.{id}"),
        None => format!("felix.{tenant}"),
    }
}

/// Runs up to `GATHERED_AT_ONCE` futures concurrently and returns their results in order.
async fn gather<T, W>(work: impl Iterator<Item = W>) -> Vec<T>
where
    T: Send + 'static,
    W: Future<Output = T> + Send + 'static,
{
    let mut work = work.fuse();
    let mut pending = Pending::new(|_| 0, 1);
    let mut results = Vec::new();
    loop {
        // Limit how many futures run at once, because every wake-up polls all of them.
        let room = GATHERED_AT_ONCE.saturating_sub(pending.len());
        for work in work.by_ref().take(room) {
            pending.push(Box::pin(work), Weight::Light);
        }
        if pending.is_empty() {
            return results;
        }
        results.push(pending.next().await);
    }
}

/// The error for a request too large for a broker call. The limits in `wire/guard.rs` should refuse it earlier.
fn too_long<E: std::fmt::Display>(error: E) -> CallFailed {
    CallFailed::Protocol {
        what: error.to_string(),
    }
}

/// Converts a string for a response.
pub(crate) fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// Reads a string from a request. Decoding has already refused invalid UTF-8.
pub(crate) fn utf8(bytes: &Bytes) -> &str {
    std::str::from_utf8(bytes).unwrap_or_default()
}
