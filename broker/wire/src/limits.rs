//! The protocol's size limits, each with its reason.

/// The largest payload a frame may have, in bytes. Published clients refuse to read more.
pub const PAYLOAD_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The largest payload before a stream has authenticated, in bytes. It is ample for a token, and bounds the memory that
/// an unauthenticated stream can use.
pub const UNAUTHENTICATED_BYTES_MAX: usize = 64 * 1024;

/// The most names in a list of extensions or replicas. It is far above any real list, but keeps a list of very short
/// names from using much memory.
pub const NAMES_MAX: usize = 256;

/// How many unanswered publishes a stream may have when the client was promised ordered answers.
pub const PUBLISH_WINDOW: u32 = 256;
