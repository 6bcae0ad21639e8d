//! Measures the disk space that each namespace takes in a data directory.

use std::fs::{self, DirEntry};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use crate::data_dir::{CACHES, STREAMS};

/// The unit in which a file's allocation is reported.
const BLOCK_BYTES: u64 = 512;

/// Calls `count` with a tenant, a namespace and the bytes that are allocated to its streams, and again for its caches.
/// Blocking. Files come and go during the walk, so one that cannot be examined counts as empty.
pub fn by_namespace(root: &Path, mut count: impl FnMut(&str, &str, u64)) {
    let tenants = [STREAMS, CACHES].map(|kind| entries(&root.join(kind)));
    for tenant in tenants.into_iter().flatten() {
        for namespace in entries(&tenant.path()) {
            let names = [&tenant, &namespace].map(DirEntry::file_name);
            let [tenant, name] = names.each_ref().map(|name| name.to_string_lossy());
            count(&tenant, &name, allocated(&namespace));
        }
    }
}

fn allocated(entry: &DirEntry) -> u64 {
    let Ok(found) = entry.metadata() else {
        return 0;
    };
    let below = found.is_dir().then(|| entries(&entry.path()));
    let below: u64 = below.into_iter().flatten().map(|it| allocated(&it)).sum();
    found.blocks() * BLOCK_BYTES + below
}

fn entries(directory: &Path) -> impl Iterator<Item = DirEntry> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten()
}
