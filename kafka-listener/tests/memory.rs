//! Measures the memory that decoding a request allocates. There is only one test, because tests in one binary run
//! concurrently and the allocator would count them together.
//!
//! The count includes memory that was freed again, so it is also an upper bound on the peak.

#[cfg(test)]
mod tests {
    use std::alloc::System;
    use std::fs;
    use std::path::PathBuf;

    use felix_kafka::{Draw, readable, sample, served};
    use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

    #[global_allocator]
    static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

    /// The fixed overhead allowed for each request.
    const SLACK: usize = 2 * 1024;
    /// The most memory allowed for each byte of a request.
    const TIMES: usize = 256;

    fn spent(request: &[u8]) -> usize {
        let region = Region::new(ALLOCATOR);
        let _ = readable(request);
        region.change().bytes_allocated
    }

    fn is_bounded(name: &str, request: &[u8]) {
        let spent = spent(request);
        assert!(
            spent <= TIMES * request.len() + SLACK,
            "{name}: {spent} bytes for {}: {request:02x?}",
            request.len()
        );
    }

    #[test]
    fn memory_use_depends_on_a_requests_size_and_not_on_its_declared_counts() {
        a_declared_count_of_two_billion_records_allocates_little();
        corpus_inputs_allocate_in_proportion_to_their_size();
        huge_counts_cause_no_large_allocation();
        too_many_elements_are_refused_before_allocating();
    }

    /// One record batch of 66 bytes, in a request that is otherwise well-formed.
    fn a_declared_count_of_two_billion_records_allocates_little() {
        let mut batch = vec![0; 66];
        batch[8..12].copy_from_slice(&54_i32.to_be_bytes());
        batch[16] = 2;
        batch[23..27].copy_from_slice(&(i32::MAX - 1).to_be_bytes());
        batch[57..61].copy_from_slice(&i32::MAX.to_be_bytes());
        let mut request = b"\0\0\0\x07\0\0\0\x01\0\x01r\xff\xff\xff\xff\0\0\x13\x88".to_vec();
        request.extend(b"\0\0\0\x01\0\x06orders\0\0\0\x01\0\0\0\0\0\0\0\x42");
        request.extend(&batch);
        assert!(readable(&request));
        let spent = spent(&request);
        assert!(spent <= SLACK, "{spent} bytes");
    }

    fn corpus_inputs_allocate_in_proportion_to_their_size() {
        let corpus =
            PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../tests/sim/fuzz/inputs/kafka");
        let mut inputs = 0;
        for entry in fs::read_dir(&corpus).unwrap() {
            let path = entry.unwrap().path();
            is_bounded(&path.display().to_string(), &fs::read(&path).unwrap());
            inputs += 1;
        }
        assert!(inputs >= 30, "{inputs}");
    }

    /// Overwrites each position of every API's requests with a count of two billion, in both encodings.
    fn huge_counts_cause_no_large_allocation() {
        for (key, min, max) in served() {
            for version in min..=max {
                let mut turn = 0;
                let mut draw = Draw {
                    below: &mut |most| {
                        turn += 1;
                        turn % most
                    },
                    texts: &["orders", ""],
                    blobs: &[b"bytes"],
                    ids: &[[7; 16]],
                };
                let request = sample(key, version, 1, &mut draw).unwrap();
                for at in 8..request.len() {
                    for most in [
                        &[0x7f, 0xff, 0xff, 0xff][..],
                        &[0xff, 0xff, 0xff, 0xff, 0x07],
                    ] {
                        let mut claims = request.clone();
                        claims.splice(at..(at + most.len()).min(request.len()), most.to_vec());
                        is_bounded(&format!("{key} {version} at {at}"), &claims);
                    }
                }
            }
        }
    }

    /// Sends a mebibyte of empty topics to the hand-written decoders. Decoded, they would take many times that memory.
    fn too_many_elements_are_refused_before_allocating() {
        const BYTES: usize = 1 << 20;
        let head = |key: u8, version: u8| [0, key, 0, version, 0, 0, 0, 1, 0, 1, b'r'];
        let count = u32::try_from(BYTES / 6).unwrap().to_be_bytes();
        let produce = [&head(0, 7)[..], b"\xff\xff\xff\xff\0\0\x13\x88"].concat();
        let fetch = [&head(1, 4)[..], &[0; 17]].concat();
        // No fetched topics, so the count is that of the forgotten topics.
        let session = [&head(1, 11)[..], &[0; 29]].concat();
        for start in [produce, fetch, session] {
            let mut request = [&start[..], &count].concat();
            request.resize(request.len() + BYTES, 0);
            assert!(!readable(&request), "{start:02x?}");
            let spent = spent(&request);
            assert!(spent <= request.len() + SLACK, "{start:02x?}: {spent}");
        }
    }
}
