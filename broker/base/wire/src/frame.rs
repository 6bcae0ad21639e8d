//! Splits a byte stream into frames. Each has a header with its layout and length, and a payload.
//!
//! ```text
//! published   46 4C 58 31 | version u16 = 1 | flags u16 | length u32 | payload
//! extension   46 58 58 31 | kind u16 | flags u16 | correlation u64 | length u32 | body
//! ```

use bytes::{Buf, BufMut as _, Bytes, BytesMut};

use crate::extension::{self, ExtensionFrame};
use crate::flags::{Flags, FlagsRefused, Layout};

/// The length of the published protocol's frame header, in bytes.
pub const HEADER_BYTES: usize = 12;

/// The first four bytes of a frame of the published protocol.
pub const MAGIC: [u8; 4] = *b"FLX1";

/// The frame version. No other version exists.
pub const VERSION: u16 = 1;

/// The header of a frame of the published protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The flags that describe the payload's layout. They have been validated.
    pub flags: Flags,
    /// Length of the payload, in bytes.
    pub length: u32,
}

impl Header {
    /// Reads a header.
    ///
    /// # Errors
    /// If the magic, the version or the flags are invalid.
    pub fn decode(bytes: &[u8; HEADER_BYTES]) -> Result<Self, FrameRefused> {
        // protocol: frame.1
        let mut rest = bytes.as_slice();
        let magic = rest.get_u32().to_be_bytes();
        if magic != MAGIC {
            return Err(FrameRefused::Magic { found: magic });
        }
        let version = rest.get_u16();
        if version != VERSION {
            return Err(FrameRefused::Version { found: version });
        }
        let flags = Flags::from_bits(rest.get_u16());
        flags.layout()?;
        Ok(Self {
            flags,
            length: rest.get_u32(),
        })
    }

    /// Writes a header.
    pub fn encode(self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        let mut rest = bytes.as_mut_slice();
        rest.put_slice(&MAGIC);
        rest.put_u16(VERSION);
        rest.put_u16(self.flags.bits());
        rest.put_u32(self.length);
        bytes
    }
}

/// A frame of the published protocol, as opposed to an extension frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// How the payload is laid out.
    pub flags: Flags,
    /// The payload.
    pub payload: Bytes,
}

impl Frame {
    /// How the payload is laid out.
    ///
    /// # Errors
    /// Only for a frame that was built by hand. A decoded frame always has valid flags.
    pub fn layout(&self) -> Result<Layout, FlagsRefused> {
        self.flags.layout()
    }

    /// The frame as bytes.
    pub fn encode(&self) -> Bytes {
        let mut frame = begin(self.flags, self.payload.len());
        frame.extend_from_slice(&self.payload);
        frame.freeze()
    }
}

/// Starts a frame: its header, and room for a payload of `length` bytes in the same buffer.
pub(crate) fn begin(flags: Flags, length: usize) -> BytesMut {
    let mut frame = BytesMut::with_capacity(HEADER_BYTES + length);
    frame.put_slice(
        &Header {
            flags,
            length: length_field(length),
        }
        .encode(),
    );
    frame
}

/// Converts a length to the header's `u32` field. It saturates at `u32::MAX`, which any peer refuses as too long.
pub(crate) fn length_field(length: usize) -> u32 {
    u32::try_from(length).unwrap_or(u32::MAX)
}

/// A received frame, of either the published protocol or an extension.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Incoming {
    /// A frame of the published protocol.
    Published(Frame),
    /// An extension frame.
    Extension(ExtensionFrame),
}

/// Which frames a reader accepts at the moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Accepts {
    /// The longest payload, in bytes.
    pub payload_bytes_max: usize,
    /// Whether to accept extension frames. They are allowed once an extension has been granted.
    pub extensions: bool,
}

/// Takes the first frame off a buffer; `None` when it has not arrived completely.
///
/// A frame is refused as soon as its header is invalid or declares too long a payload. The caller therefore never has
/// to buffer more than one frame of the maximum size.
///
/// # Errors
/// If the bytes are not an acceptable frame. The rest of the stream cannot be read.
pub fn split(buffer: &mut BytesMut, accepts: Accepts) -> Result<Option<Incoming>, FrameRefused> {
    split_from(buffer, accepts)
}

/// Like [`split`], for bytes that are shared. The frame shares them too.
///
/// # Errors
/// As for [`split`].
pub fn split_shared(
    buffer: &mut Bytes,
    accepts: Accepts,
) -> Result<Option<Incoming>, FrameRefused> {
    split_from(buffer, accepts)
}

/// The buffer must be in one piece.
fn split_from(buffer: &mut impl Buf, accepts: Accepts) -> Result<Option<Incoming>, FrameRefused> {
    let Some(magic) = buffer.chunk().first_chunk::<4>() else {
        return Ok(None);
    };
    // protocol: extension.1
    if *magic == extension::MAGIC && accepts.extensions {
        return extension::split(buffer, accepts.payload_bytes_max)
            .map(|frame| frame.map(Incoming::Extension));
    }
    if *magic != MAGIC {
        return Err(FrameRefused::Magic { found: *magic });
    }
    let Some(header) = buffer.chunk().first_chunk() else {
        return Ok(None);
    };
    let Header { flags, length } = Header::decode(header)?;
    let payload = take(buffer, HEADER_BYTES, length, accepts.payload_bytes_max)?;
    Ok(payload.map(|payload| Incoming::Published(Frame { flags, payload })))
}

/// Removes a header and its payload from the front of a buffer, and returns the payload.
#[inline]
pub(crate) fn take(
    buffer: &mut impl Buf,
    header_bytes: usize,
    length: u32,
    limit: usize,
) -> Result<Option<Bytes>, FrameRefused> {
    // protocol: frame.2
    let wanted = length as usize;
    if wanted > limit {
        return Err(FrameRefused::TooLong { length, limit });
    }
    if buffer.remaining() < header_bytes + wanted {
        return Ok(None);
    }
    buffer.advance(header_bytes);
    Ok(Some(buffer.copy_to_bytes(wanted)))
}

/// Why a frame was refused. The rest of the stream cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameRefused {
    /// The frame does not start with an accepted magic number.
    #[error("a frame cannot start with {found:02x?}")]
    Magic {
        /// The first four bytes.
        found: [u8; 4],
    },
    /// A version this library does not know.
    #[error("unsupported frame version {found}; expected {VERSION}")]
    Version {
        /// The version field.
        found: u16,
    },
    /// The flags are invalid.
    #[error(transparent)]
    Flags(#[from] FlagsRefused),
    /// The payload exceeds the reader's limit.
    #[error("a payload of {length} bytes is over the limit of {limit}")]
    TooLong {
        /// The length field.
        length: u32,
        /// The limit that was exceeded.
        limit: usize,
    },
}
