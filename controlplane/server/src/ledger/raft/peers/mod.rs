//! Carries Raft messages over HTTP, with one route that takes a message and returns the reply.
//!
//! Depending on the configuration, a caller must present the cluster's token, a certificate that names its member, or
//! both. The token is checked before the body is read.

use std::time::Duration;

use sha2::{Digest, Sha256};

mod client;
mod server;
mod tls;

pub use client::HttpTransport;
pub use server::{PeerListener, ServeFailed};
pub use tls::{TlsFiles, TlsRefused, certificate_name};

/// The path of the only route.
pub(crate) const PATH: &str = "/raft/v1/message";

/// The header with the caller's member number, which must match its certificate.
pub(crate) const MEMBER: &str = "x-felix-member";

/// The response header that tells the caller that its message was refused without being read.
pub(crate) const UNREAD: &str = "x-felix-unread";

/// The largest message or reply, in bytes. It leaves room for a Raft entry that carries the largest possible append.
pub(crate) const MESSAGE_BYTES_MAX: usize = 34 * 1024 * 1024;

/// The most messages handled at once. Each member sends only a few to each peer.
pub(crate) const MESSAGES_MAX: usize = 256;

/// How long a message may take to arrive and be answered.
pub(crate) const MESSAGE_TIME: Duration = Duration::from_secs(30);

/// The minimum length of a token.
pub const TOKEN_CHARS_MIN: usize = 32;

/// The cluster's peer token. It is never shown, and is compared in constant time.
#[derive(Clone)]
pub struct PeerToken {
    header: String,
    digest: [u8; 32],
}

impl std::fmt::Debug for PeerToken {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("PeerToken(..)")
    }
}

impl PeerToken {
    /// Validates a token.
    ///
    /// # Errors
    /// The token's length, if it is too short.
    pub fn new(token: &str) -> Result<Self, usize> {
        let chars = token.chars().count();
        if chars < TOKEN_CHARS_MIN {
            return Err(chars);
        }
        let header = format!("Bearer {token}");
        let digest = Sha256::digest(header.as_bytes()).into();
        Ok(Self { header, digest })
    }

    pub(crate) fn header(&self) -> &str {
        &self.header
    }

    /// Whether `presented` is this token. Compares digests in constant time, so that timing does not reveal where they
    /// differ.
    pub(crate) fn is(&self, presented: &[u8]) -> bool {
        let presented = Sha256::digest(presented);
        let pairs = presented.iter().zip(self.digest.iter());
        pairs.fold(0, |sum, (a, b)| sum | (a ^ b)) == 0
    }
}

/// How members authenticate each other.
#[derive(Clone, Debug, Default)]
pub struct PeerSecurity {
    /// The secret that all members share.
    pub token: Option<PeerToken>,
    /// This member's certificate and key, and the CA that signs the other members' certificates.
    pub tls: Option<TlsFiles>,
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: &str = "0123456789abcdef0123456789abcdef";

    #[test]
    fn a_token_of_31_characters_is_refused() {
        assert_eq!(PeerToken::new(&TOKEN[1..]).err(), Some(31));
        assert!(PeerToken::new(TOKEN).is_ok());
    }

    #[test]
    fn only_the_exact_token_matches_and_debug_hides_it() {
        let token = PeerToken::new(TOKEN).unwrap();
        assert!(token.is(format!("Bearer {TOKEN}").as_bytes()));
        assert!(!token.is(format!("Bearer {TOKEN}x").as_bytes()));
        assert!(!token.is(format!("bearer {TOKEN}").as_bytes()));
        assert!(!token.is(TOKEN.as_bytes()));
        assert!(!token.is(b""));
        assert_eq!(format!("{token:?}"), "PeerToken(..)");
    }
}
