//! The protocol's size limits, each with its reason.

/// The largest payload a frame may have, in bytes. Existing clients refuse larger frames.
pub const PAYLOAD_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The largest payload before a stream has authenticated, in bytes. It is ample for a token, and bounds the memory that
/// an unauthenticated stream can use.
pub const UNAUTHENTICATED_BYTES_MAX: usize = 64 * 1024;

/// The maximum number of names in a list of extensions or replicas. Real lists are far shorter. The limit stops a peer
/// from using up memory with a long list of very short names.
pub const NAMES_MAX: usize = 256;

/// The maximum number of unanswered publishes on a stream that has negotiated in-order answers.
pub const PUBLISH_WINDOW: u32 = 256;
