//! Finds files that must not be published.

use crate::tree::{Complaint, Tree};

/// Refuses temporary files from editors, merges and snapshot tests.
pub(crate) fn temporary_files(tree: &Tree) -> Vec<Complaint> {
    const ENDINGS: [&str; 6] = [".pending-snap", ".snap.new", ".orig", ".rej", ".swp", "~"];
    tree.all()
        .filter(|(path, _)| ENDINGS.iter().any(|ending| path.ends_with(ending)))
        .map(|(path, _)| {
            Complaint::new(
                path,
                0,
                "this is a tool's temporary file; review it and remove it",
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn temporary_files_are_refused() {
        let tree = Tree::of(&[
            ("a/x.snap", ""),
            ("a/.x.rs.pending-snap", ""),
            ("b.rs.orig", ""),
        ]);
        assert_eq!(temporary_files(&tree).len(), 2);
    }
}
