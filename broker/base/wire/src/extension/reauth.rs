//! The `reauth` extension, which replaces an expiring token while its streams stay open.
//!
//! The streams and subscriptions that one token opened on one connection share a numbered *identity*. Before that token
//! expires, the broker sends a notice on the same connection, on a stream that has this extension and the same
//! principal. The client then sends a new token for the identity.
//!
//! ```text
//! expiring  broker  correlation: the identity     left_ms u64
//! renew     client  correlation: of its choice    identity u64, token_len u16, token
//! renewed   broker  correlation: the request's    left_ms u64
//! ```

use std::fmt;

use bytes::{BufMut as _, Bytes, BytesMut};

use super::{ExtensionFrame, HEADER_BYTES, Kind, known_flags, put_header};
use crate::cursor::{Cursor, Malformed};

/// A token is about to expire. Times are relative, so that clocks need not agree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expiring {
    /// The time until the broker ends the streams and subscriptions that use the token, in milliseconds.
    pub left_ms: u64,
}

/// Supplies a new token for an identity.
#[derive(Clone, PartialEq, Eq)]
pub struct Renew {
    /// The identity's number, from the broker's `expiring` notice.
    pub identity: u64,
    /// The new token, which must have the same tenant, principal and actor.
    pub token: String,
}

/// The broker accepted the new token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Renewed {
    /// The milliseconds for which the identity is now valid.
    pub left_ms: u64,
}

impl fmt::Debug for Renew {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Renew")
            .field("identity", &self.identity)
            .finish_non_exhaustive()
    }
}

impl Expiring {
    /// The notice as a frame.
    #[must_use]
    pub fn encode(self, identity: u64) -> Bytes {
        left(Kind::Expiring, identity, self.left_ms)
    }

    pub(super) fn decode(flags: u16, body: Bytes) -> Result<Self, Malformed> {
        read_left(flags, body).map(|left_ms| Self { left_ms })
    }
}

impl Renewed {
    /// The answer as a frame.
    #[must_use]
    pub fn encode(self, correlation: u64) -> Bytes {
        left(Kind::Renewed, correlation, self.left_ms)
    }

    pub(super) fn decode(flags: u16, body: Bytes) -> Result<Self, Malformed> {
        read_left(flags, body).map(|left_ms| Self { left_ms })
    }
}

impl Renew {
    /// Encodes the request as a frame. Returns `None` if the token is longer than 65,535 bytes.
    #[must_use]
    pub fn encode(&self, correlation: u64) -> Option<Bytes> {
        let length = u16::try_from(self.token.len()).ok()?;
        let mut body = BytesMut::with_capacity(10 + self.token.len());
        body.put_u64(self.identity);
        body.put_u16(length);
        body.put_slice(self.token.as_bytes());
        let frame = ExtensionFrame {
            kind: Kind::Renew.number(),
            flags: 0,
            correlation,
            body: body.freeze(),
        };
        Some(frame.encode())
    }

    pub(super) fn decode(flags: u16, body: Bytes) -> Result<Self, Malformed> {
        known_flags(flags, 0)?;
        let mut cursor = Cursor(body);
        let identity = cursor.u64("identity")?;
        let token = cursor.string("token")?;
        end(&cursor)?;
        Ok(Self { identity, token })
    }
}

fn left(kind: Kind, correlation: u64, left_ms: u64) -> Bytes {
    let mut frame = BytesMut::with_capacity(HEADER_BYTES + 8);
    put_header(&mut frame, kind.number(), 0, correlation, 8);
    frame.put_u64(left_ms);
    frame.freeze()
}

fn read_left(flags: u16, body: Bytes) -> Result<u64, Malformed> {
    known_flags(flags, 0)?;
    let mut cursor = Cursor(body);
    let left_ms = cursor.u64("left_ms")?;
    end(&cursor)?;
    Ok(left_ms)
}

fn end(cursor: &Cursor) -> Result<(), Malformed> {
    match cursor.0.len() {
        0 => Ok(()),
        bytes => Err(Malformed::Behind { bytes }),
    }
}
