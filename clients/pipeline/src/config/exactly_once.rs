//! Checks that one transaction can hold the source's offsets and a destination's records.

use super::check::Checker;
use super::file::{Delivery, LineColumn};
use super::{Input, Target};

impl Checker<'_> {
    pub(super) fn check_exactly_once(&mut self, input: &Input, target: &Target, place: LineColumn) {
        if self.delivery != Delivery::ExactlyOnce {
            return;
        }
        let (why, advice) = match (input, target) {
            // `Checker::input` has already refused a file source, and two streams can share a transaction.
            (Input::File(..), _) | (Input::Streams(_), Target::Stream(..)) => return,
            (Input::Topics(cluster, _), Target::Topic(topic)) => {
                if cluster.name == topic.cluster.name {
                    return;
                }
                (
                    "two Kafka clusters or logins",
                    "give this topic the source's `cluster`, or use ordered_at_least_once",
                )
            }
            (Input::Topics(..), Target::Stream(..)) => (
                "a Kafka topic and a stream",
                "use a topic in the source's cluster, or effectively_once",
            ),
            (Input::Streams(_), Target::Topic(_)) => (
                "a stream and a Kafka topic",
                "use a stream, or ordered_at_least_once",
            ),
            (_, Target::Cache(..)) => ("the source and a cache", "use effectively_once"),
            (_, Target::Counter(_)) => ("the source and a counter", "use ordered_at_least_once"),
            (_, Target::Webhook(_)) => ("the source and a webhook", "use ordered_at_least_once"),
            (_, Target::File(..)) => ("the source and a file", "use ordered_at_least_once"),
        };
        self.refuse(
            place,
            format!(
                "exactly_once commits records and source offsets in one transaction, which cannot span {why}; {advice}"
            ),
        );
    }
}
