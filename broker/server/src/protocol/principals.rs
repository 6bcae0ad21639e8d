//! Shares one principal among the connections that use the same token, so that its permissions are stored once.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use felix_auth::Principal;
use parking_lot::Mutex;

use crate::limits::PRINCIPALS_SHARED_MAX;

/// The principals in use, by token digest. This table only saves memory: every caller must still verify its token.
#[derive(Debug, Default)]
pub(crate) struct Principals {
    known: Mutex<HashMap<[u8; 32], Weak<Principal>>>,
}

impl Principals {
    /// Returns the principal that is already shared for this token. If there is none, stores `principal` and returns
    /// it.
    pub(crate) fn share(&self, token: [u8; 32], principal: Principal) -> Arc<Principal> {
        let mut known = self.known.lock();
        if let Some(held) = known.get(&token).and_then(Weak::upgrade) {
            return held;
        }
        let principal = Arc::new(principal);
        if known.len() >= PRINCIPALS_SHARED_MAX {
            known.retain(|_, held| held.strong_count() > 0);
        }
        if known.len() < PRINCIPALS_SHARED_MAX {
            known.insert(token, Arc::downgrade(&principal));
        }
        principal
    }
}

#[cfg(test)]
mod tests {
    use felix_model::TimeMs;

    use super::*;

    fn principal(subject: &str) -> Principal {
        Principal::new(
            "dev".parse().unwrap(),
            subject,
            (TimeMs(0), TimeMs(1)),
            Arc::default(),
        )
    }

    #[test]
    fn a_token_shares_one_principal_while_it_is_in_use() {
        let principals = Principals::default();
        let first = principals.share([1; 32], principal("a"));
        let second = principals.share([1; 32], principal("a"));
        assert!(Arc::ptr_eq(&first, &second));
        let other = principals.share([2; 32], principal("b"));
        assert!(!Arc::ptr_eq(&first, &other));
        drop((first, second));
        assert_eq!(&*principals.share([1; 32], principal("c")).subject, "c");
    }
}
