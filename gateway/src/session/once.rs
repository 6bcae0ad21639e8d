//! Derives the idempotency key of a publish that a page may retry (`idempotent_publish`). The key is the same
//! on every gateway and connection. The broker stores it with the record, so the gateway keeps no state.

use bytes::Bytes;
use sha2::{Digest as _, Sha256};

/// Identifies one browser page across reconnects. It is a digest of the user and of an id that the page chooses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Page([u8; 32]);

/// The entity and idempotency key under which a publish is committed. The broker uses them to detect a duplicate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Once {
    /// Identifies the page. All of a page's publishes have the same entity.
    pub(crate) entity: Bytes,
    /// Identifies the publish.
    pub(crate) key: Bytes,
}

impl Page {
    pub(crate) fn new(principal: &str, name: &str) -> Self {
        let mut digest = Sha256::new();
        digest.update((principal.len() as u64).to_be_bytes());
        digest.update(principal);
        digest.update(name);
        Self(digest.finalize().into())
    }

    /// Derives the key of the publish with sequence number `seq`.
    pub(crate) fn once(&self, seq: u64) -> Once {
        let mut digest = Sha256::new();
        digest.update(self.0);
        digest.update(seq.to_be_bytes());
        let key: [u8; 32] = digest.finalize().into();
        let entity: String = self
            .0
            .iter()
            .take(8)
            .map(|byte| format!("{byte:02x}"))
            .collect();
        Once {
            entity: entity.into(),
            key: key.to_vec().into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_depends_on_user_page_and_sequence_number() {
        let page = Page::new("ann", "tab-1");
        assert_eq!(page.once(7), Page::new("ann", "tab-1").once(7));
        assert_eq!(page.once(7).entity, page.once(8).entity);
        let others = [
            page.once(8),
            Page::new("bob", "tab-1").once(7),
            Page::new("ann", "tab-2").once(7),
            Page::new("annt", "ab-1").once(7),
        ];
        assert!(others.iter().all(|other| other.key != page.once(7).key));
    }
}
