//! Remembers which brokers have not described their partitions, so that a silent one does not delay every Metadata
//! request. Kafka answers a connection's requests in order, so each delay also holds up the records behind it.

use std::collections::HashMap;

use felix_meta::BrokerId;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::limits::{DESCRIBE_TIMEOUT, DESCRIBE_TIMEOUT_MIN};

/// The time of each broker's first unanswered call.
#[derive(Debug, Default)]
pub(crate) struct Silence(Mutex<HashMap<BrokerId, Instant>>);

impl Silence {
    /// Notes a call, and returns its deadline.
    pub(crate) fn on_call(&self, broker: BrokerId, now: Instant) -> Instant {
        let since = *self.0.lock().entry(broker).or_insert(now);
        (since + DESCRIBE_TIMEOUT).max(now + DESCRIBE_TIMEOUT_MIN)
    }

    pub(crate) fn on_answer(&self, broker: BrokerId) {
        self.0.lock().remove(&broker);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_gets_the_short_timeout_from_its_first_missed_deadline_until_it_answers() {
        let silence = Silence::default();
        let (silent, other) = (BrokerId(1), BrokerId(2));
        let now = silence.on_call(silent, Instant::now());
        assert_eq!(silence.on_call(silent, now), now + DESCRIBE_TIMEOUT_MIN);
        assert_eq!(silence.on_call(other, now), now + DESCRIBE_TIMEOUT);
        silence.on_answer(silent);
        assert_eq!(silence.on_call(silent, now), now + DESCRIBE_TIMEOUT);
    }
}
