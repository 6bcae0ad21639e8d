//! Limits each console user's requests, live views and request bodies. Limits are per principal, because a
//! user can have any number of tokens.

use std::sync::Arc;

use felix_process::{Slot, Slots};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::limits::{BODIES_BYTES, CHANGES};
use super::refusal::Refusal;

/// Counts each user's requests and live views, and the memory that request bodies use.
#[derive(Debug)]
pub(super) struct UserLimits {
    /// Requests in progress.
    pub(super) calls: Arc<Slots<Arc<str>>>,
    /// Live views.
    pub(super) lives: Arc<Slots<Arc<str>>>,
    changes: Arc<Slots<Arc<str>>>,
    bytes: Arc<Semaphore>,
}

/// Memory reserved for one request body, and released on drop.
#[derive(Debug)]
pub(super) struct BodyReservation {
    _change: Slot<Arc<str>>,
    _bytes: OwnedSemaphorePermit,
}

impl Default for UserLimits {
    fn default() -> Self {
        Self {
            calls: Arc::default(),
            lives: Arc::default(),
            changes: Arc::default(),
            bytes: Arc::new(Semaphore::new(BODIES_BYTES)),
        }
    }
}

impl UserLimits {
    /// Reserves memory for a user's request body.
    ///
    /// # Errors
    /// When the user has too many changes in progress, or the shared memory is used up.
    pub(super) fn room(
        &self,
        principal: Arc<str>,
        bytes: usize,
    ) -> Result<BodyReservation, Refusal> {
        let change = self.changes.take(principal, usize::MAX, CHANGES);
        let change = change.ok_or_else(|| Refusal::too_many("changes", CHANGES))?;
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let bytes = Arc::clone(&self.bytes).try_acquire_many_owned(bytes);
        let bytes = bytes.map_err(|_| {
            Refusal::full("the console is handling too many uploads; try again later")
        })?;
        Ok(BodyReservation {
            _change: change,
            _bytes: bytes,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::limits::BODY_BYTES;
    use super::*;

    #[test]
    fn request_bodies_are_bounded_per_user_and_in_total() {
        let places = UserLimits::default();
        let mut held = Vec::new();
        for person in 0.. {
            let name: Arc<str> = person.to_string().into();
            for _ in 0..CHANGES {
                match places.room(Arc::clone(&name), BODY_BYTES) {
                    Ok(room) => held.push(room),
                    Err(refused) => {
                        assert_eq!(refused.code(), "full");
                        assert!(
                            person > 1,
                            "one user must not be able to use all of the memory"
                        );
                        assert!(held.len() * BODY_BYTES <= BODIES_BYTES);
                        held.clear();
                        assert!(places.room(name, BODY_BYTES).is_ok());
                        return;
                    }
                }
            }
            let refused = places.room(name, 0).unwrap_err();
            assert_eq!(refused.code(), "too_many_requests");
        }
    }
}
