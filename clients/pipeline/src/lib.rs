//! Moves records between Kafka topics and Felix streams with a named delivery guarantee.
