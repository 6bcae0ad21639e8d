//! Frames the messages between brokers. `docs/internals/replication.md` describes the formats.

use bytes::{Buf, BufMut, BytesMut};
use felix_engine::replica::Message;
use felix_model::codec::{self, Cursor, Encoding, Field, Length, Prefixed, layout};

use crate::limits::FRAME_BYTES_MAX;
use crate::options::LogId;

/// The encoding of a [`LogId`].
pub(crate) type LogName = Prefixed<u32>;

/// An empty frame, which keeps a connection alive.
pub(crate) const PING_FRAME: [u8; 4] = [0; 4];

/// The length field of a frame that holds a catalogue revision. Every message frame is longer, so the length alone
/// identifies a revision frame.
const REVISION_HEAD: [u8; 4] = [0, 0, 0, 8];

/// How a frame with a [`DiskState`] begins: its length, and an empty log id.
const DISK_HEAD: [u8; 8] = [0, 0, 0, 29, 0, 0, 0, 0];

/// How a frame with [`FreeSpace`] begins.
const SPACE_HEAD: [u8; 8] = [0, 0, 0, 13, 0, 0, 0, 0];

/// The disk state that one broker sends to another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskState {
    /// The sender's progress counter, which rises as its logs change. Peers use it to detect a restored disk.
    pub progress: u64,
    /// The receiver's progress counter, as the sender remembers it.
    pub remembered: u64,
    /// The last `remembered` value that the receiver sent. Echoing it confirms that the sender has compared that value
    /// with its own progress counter.
    pub checked: u64,
    /// Whether the sender's disk is too full to accept new records.
    pub is_full: bool,
}

/// The free space that one broker reports to another, so that a leader uploads history before any copy's disk fills.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FreeSpace {
    /// The free bytes of the sender's disk.
    pub bytes: u64,
    /// Whether uploaded records should leave that disk now.
    pub is_low: bool,
}

layout! {
    DiskState { progress, remembered, checked, is_full }
    FreeSpace { bytes, is_low }
}

/// A peer sent bytes that are not a valid frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a peer sent a malformed replication frame; check that all brokers run compatible versions"
)]
pub struct Malformed;

/// Appends one frame.
pub fn encode(log: &str, message: &Message, out: &mut Vec<u8>) {
    let start = out.len();
    u32::put_length(0, out);
    LogName::put_text(log, out);
    message.put(out);
    let length = out.len() - start - 4;
    if let Some(mut field) = out.get_mut(start..) {
        u32::put_length(length, &mut field);
    }
}

/// Appends a frame with the sender's revision of the catalogue.
pub fn encode_revision(revision: u64, out: &mut Vec<u8>) {
    out.put_slice(&REVISION_HEAD);
    revision.put(out);
}

/// Takes pings and revisions off the front of `input`, and returns the last revision. Call it before each [`decode`].
pub fn decode_revision(input: &mut BytesMut) -> Option<u64> {
    let mut revision = None;
    loop {
        if input.starts_with(&PING_FRAME) {
            input.advance(PING_FRAME.len());
        } else if input.starts_with(&REVISION_HEAD) && input.len() >= REVISION_HEAD.len() + 8 {
            input.advance(REVISION_HEAD.len());
            revision = Some(input.get_u64());
        } else {
            return revision;
        }
    }
}

/// Appends a frame that holds a [`DiskState`].
pub fn encode_disk_state(state: DiskState, out: &mut Vec<u8>) {
    out.put_slice(&DISK_HEAD);
    state.put(out);
}

/// Takes a [`DiskState`] frame off the front of `input`, if all of it is there. Call it after [`decode_revision`].
pub fn decode_disk_state(input: &mut BytesMut) -> Option<DiskState> {
    decode_fixed(DISK_HEAD, input)
}

/// Appends a frame that holds [`FreeSpace`].
pub fn encode_free_space(space: FreeSpace, out: &mut Vec<u8>) {
    out.put_slice(&SPACE_HEAD);
    space.put(out);
}

/// Takes a [`FreeSpace`] frame off the front of `input`, if all of it is there. Call it after [`decode_revision`].
pub fn decode_free_space(input: &mut BytesMut) -> Option<FreeSpace> {
    decode_fixed(SPACE_HEAD, input)
}

/// Takes a frame of a fixed length, which is the first field of `head`.
fn decode_fixed<T: Field>(head: [u8; 8], input: &mut BytesMut) -> Option<T> {
    let frame_bytes = 4 + u32::read_length(&mut head.as_slice())?;
    let body = input.get(..frame_bytes)?.strip_prefix(&head)?;
    let value = codec::decode(body);
    input.advance(frame_bytes);
    value
}

/// Takes the next message off the front of `input`, if all of it is there. Pings are skipped.
///
/// # Errors
/// See [`Malformed`]. The connection cannot be used further.
pub fn decode(input: &mut BytesMut) -> Result<Option<(LogId, Message)>, Malformed> {
    while input.starts_with(&PING_FRAME) {
        input.advance(PING_FRAME.len());
    }
    let mut rest: &[u8] = input;
    let Some(length) = u32::read_length(&mut rest) else {
        return Ok(None);
    };
    if length > FRAME_BYTES_MAX {
        return Err(Malformed);
    }
    if rest.len() < length {
        return Ok(None);
    }
    input.advance(4);
    let mut frame = input.split_to(length).freeze();
    let log = LogName::read(&mut frame).ok_or(Malformed)?;
    let message = frame
        .field()
        .filter(|_| frame.is_empty())
        .ok_or(Malformed)?;
    Ok(Some((log, message)))
}
