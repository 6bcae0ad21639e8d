//! Names the part of the history store that belongs to one stream.

use felix_model::{Incarnation, StreamId};
use ring::digest::{SHA256, digest};

/// The longest stream name that fits into a directory's name together with any incarnation.
const NAME_BYTES_MAX: usize = 234;

/// The prefix below which each shard of a stream has a prefix of its own. The end of a long name is replaced by a hash.
pub fn stream_prefix(id: &StreamId, incarnation: Incarnation) -> String {
    let name = id.stream.as_str();
    let incarnation = incarnation.0;
    if name.len() <= NAME_BYTES_MAX {
        return format!("{id}@{incarnation}");
    }
    let digest = digest(&SHA256, name.as_bytes());
    let hash = digest
        .as_ref()
        .first_chunk()
        .copied()
        .map_or(0, u128::from_be_bytes);
    let tenant = &id.tenant;
    let namespace = &id.namespace;
    format!("{tenant}/{namespace}/{name:.200}={hash:032x}@{incarnation}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_names_get_distinct_prefixes_that_fit_a_directory() {
        let [one, other] = ["b", "c"].map(|end| {
            let id = StreamId::new("t", "ns", &("a".repeat(248) + end)).unwrap();
            stream_prefix(&id, Incarnation(u64::MAX))
        });
        assert_ne!(one, other);
        assert!(one.len() - "t/ns/".len() <= 255);
    }
}
