//! Rules for crates: their dependencies and their manifests.

use std::collections::{BTreeMap, BTreeSet};

use crate::metadata::Workspace;
use crate::tree::{Complaint, Tree, table_after};

const ARCHITECTURE: &str = "docs/internals/architecture.md";
const DEPENDENCIES: &str = "docs/internals/dependencies.md";

/// Checks the dependencies between our crates against the table in architecture.md. Every crate needs a row, which
/// lists its allowed dependencies and the extra ones of its tests.
pub(crate) fn arrows(tree: &Tree, workspace: &Workspace) -> Vec<Complaint> {
    let rows = table_after(tree.text(ARCHITECTURE), "arrows");
    let rows: BTreeMap<&str, &[String]> = rows
        .iter()
        .filter_map(|row| row.split_first())
        .map(|(name, rest)| (name.as_str(), rest))
        .collect();
    let ours = workspace.names();
    let mut found = Vec::new();
    for name in rows.keys().filter(|name| !ours.contains(*name)) {
        let what = format!("the dependency table has a row for {name}, which is not a crate");
        found.push(Complaint::new(ARCHITECTURE, 0, what));
    }
    for member in &workspace.members {
        let Some(row) = rows.get(member.name.as_str()) else {
            let what = format!("the dependency table has no row for {}", member.name);
            found.push(Complaint::new(ARCHITECTURE, 0, what));
            continue;
        };
        let may = names_in(row.iter().take(1));
        let tests_may = names_in(row.iter());
        let arrows = member.dependencies.iter().map(|name| (name, &may));
        let arrows = arrows.chain(
            member
                .test_dependencies
                .iter()
                .map(|name| (name, &tests_may)),
        );
        for (named, may) in arrows.filter(|(name, _)| ours.contains(name.as_str())) {
            if !may.contains("everything") && !may.contains(named.as_str()) {
                let what = format!(
                    "{} may not depend on {named}; to allow it, change the table in {ARCHITECTURE}",
                    member.name
                );
                found.push(Complaint::new(&member.manifest, 0, what));
            }
        }
    }
    found
}

fn names_in<'a>(cells: impl Iterator<Item = &'a String>) -> BTreeSet<&'a str> {
    cells
        .flat_map(|cell| cell.split(','))
        .map(|name| name.trim().trim_matches('`'))
        .collect()
}

/// Refuses cargo features, so that there is only one way to build the workspace.
pub(crate) fn no_features(workspace: &Workspace) -> Vec<Complaint> {
    let with = workspace
        .members
        .iter()
        .filter(|member| !member.features.is_empty());
    with.map(|member| {
        let features = member
            .features
            .iter()
            .map(String::as_str)
            .collect::<Vec<_>>()
            .join(", ");
        Complaint::new(
            &member.manifest,
            0,
            format!("declares cargo features ({features}); this workspace does not allow them"),
        )
    })
    .collect()
}

/// Checks that every manifest inherits its lints and dependency versions from the root.
pub(crate) fn manifests(tree: &Tree, workspace: &Workspace) -> Vec<Complaint> {
    let mut found = Vec::new();
    for member in &workspace.members {
        let text = tree.text(&member.manifest);
        // The Node.js addon cannot inherit the lints. Its manifest explains why.
        if member.name != "felix-node" && !text.contains("[lints]\nworkspace = true") {
            found.push(Complaint::new(
                &member.manifest,
                0,
                "does not inherit the workspace's lints",
            ));
        }
        let mut in_dependencies = false;
        for (index, line) in text.lines().enumerate() {
            if line.starts_with('[') {
                in_dependencies = line.trim_end_matches(']').ends_with("dependencies");
            } else if in_dependencies
                && line.contains('=')
                && !line.starts_with('#')
                && !line.contains("workspace = true")
            {
                found.push(Complaint::new(
                    &member.manifest,
                    index + 1,
                    "versions belong in the root manifest: use `name.workspace = true`",
                ));
            }
        }
    }
    found
}

/// Checks that dependencies.md lists exactly the direct dependencies, each with its purpose and how to replace it.
pub(crate) fn dependencies(tree: &Tree, workspace: &Workspace) -> Vec<Complaint> {
    let rows = table_after(tree.text(DEPENDENCIES), "dependencies");
    let ours = workspace.names();
    let used: BTreeSet<&str> = workspace
        .members
        .iter()
        .flat_map(|member| {
            member
                .dependencies
                .iter()
                .chain(&member.test_dependencies)
                .map(String::as_str)
        })
        .filter(|name| !ours.contains(name))
        .collect();
    let listed: BTreeSet<&str> = rows
        .iter()
        .filter_map(|row| row.first())
        .map(String::as_str)
        .collect();
    let mut found = Vec::new();
    for name in used.difference(&listed) {
        found.push(Complaint::new(
            DEPENDENCIES,
            0,
            format!("no line for {name}; add its purpose and how to replace it"),
        ));
    }
    for name in listed.difference(&used) {
        found.push(Complaint::new(
            DEPENDENCIES,
            0,
            format!("{name} has a line, but no crate depends on it"),
        ));
    }
    for row in rows
        .iter()
        .filter(|row| row.len() < 3 || row.iter().any(String::is_empty))
    {
        let name = row.first().map_or("", String::as_str);
        found.push(Complaint::new(
            DEPENDENCIES,
            0,
            format!("the line of {name} has an empty cell"),
        ));
    }
    found
}

/// Checks that some crate uses each dependency in the root manifest.
pub(crate) fn unused_versions(tree: &Tree, workspace: &Workspace) -> Vec<Complaint> {
    let root = tree.text("Cargo.toml");
    let versions = root.split("[workspace.dependencies]").nth(1).unwrap_or("");
    let versions = versions.split("\n[").next().unwrap_or("").lines();
    let used: BTreeSet<&str> = workspace
        .members
        .iter()
        .flat_map(|member| {
            member
                .dependencies
                .iter()
                .chain(&member.test_dependencies)
                .map(String::as_str)
        })
        .chain(workspace.names())
        .collect();
    versions
        .filter_map(|line| line.split_once(" = "))
        .map(|(name, _)| name.trim())
        .filter(|name| !name.starts_with('#') && !used.contains(name))
        .map(|name| {
            Complaint::new(
                "Cargo.toml",
                0,
                format!("{name} has a version, but no crate depends on it"),
            )
        })
        .collect()
}

/// The number of direct dependencies in the workspace that triggers a warning.
const DEPENDENCIES_MENTIONED: usize = 40;

/// Warns if the workspace has too many direct dependencies.
pub(crate) fn many_dependencies(tree: &Tree, workspace: &Workspace) -> Vec<Complaint> {
    let ours = workspace.names();
    let rows = table_after(tree.text(DEPENDENCIES), "dependencies");
    let count = rows
        .iter()
        .filter(|row| {
            row.first()
                .is_some_and(|name| !ours.contains(name.as_str()))
        })
        .count();
    (count >= DEPENDENCIES_MENTIONED)
        .then(|| {
            Complaint::new(
                DEPENDENCIES,
                0,
                format!("{count} direct dependencies; aim for fewer than {DEPENDENCIES_MENTIONED}"),
            )
        })
        .into_iter()
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::Member;

    fn workspace(members: &[(&str, &[&str])]) -> Workspace {
        let members = members.iter().map(|(name, named)| Member {
            name: (*name).to_owned(),
            manifest: format!("{name}/Cargo.toml"),
            dependencies: named.iter().map(|name| (*name).to_owned()).collect(),
            ..Member::default()
        });
        Workspace {
            members: members.collect(),
        }
    }

    fn whats(found: &[Complaint]) -> String {
        found
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join("\n")
    }

    const ARROWS: &str = "<!-- arrows -->\n| crate | may name | its tests also |\n|---|---|---|\n| `model` | — | |\n\
                          | `wire` | `model` | `tests` |\n| `tests` | everything | |\n";

    #[test]
    fn a_dependency_missing_from_the_table_is_refused() {
        let tree = Tree::of(&[(ARCHITECTURE, ARROWS)]);
        let good = workspace(&[
            ("model", &["bytes"]),
            ("wire", &["model"]),
            ("tests", &["wire", "model"]),
        ]);
        assert_eq!(arrows(&tree, &good), []);
        let mut tested = workspace(&[("model", &[]), ("wire", &[]), ("tests", &[])]);
        tested.members[1]
            .test_dependencies
            .insert("tests".to_owned());
        assert_eq!(arrows(&tree, &tested), []);
        tested.members[0]
            .test_dependencies
            .insert("wire".to_owned());
        assert!(whats(&arrows(&tree, &tested)).contains("model may not depend on wire"));
        let bad = workspace(&[("model", &["wire"]), ("wire", &[]), ("tests", &[])]);
        assert!(whats(&arrows(&tree, &bad)).contains("model may not depend on wire"));
    }

    #[test]
    fn the_table_must_list_exactly_our_crates() {
        let tree = Tree::of(&[(ARCHITECTURE, ARROWS)]);
        let found = whats(&arrows(
            &tree,
            &workspace(&[("model", &[]), ("wire", &[]), ("journal", &[])]),
        ));
        assert!(found.contains("no row for journal"), "{found}");
        assert!(found.contains("tests, which is not a crate"), "{found}");
    }

    #[test]
    fn a_cargo_feature_is_refused() {
        let mut bad = workspace(&[("model", &[])]);
        bad.members[0].features.insert("fast".to_owned());
        assert!(whats(&no_features(&bad)).contains("fast"));
        assert_eq!(no_features(&workspace(&[("model", &[])])), []);
    }

    #[test]
    fn a_manifest_with_its_own_versions_or_lints_is_refused() {
        let good = "[lints]\nworkspace = true\n\n[dependencies]\nbytes.workspace = true\n";
        let bad = "[dependencies]\nbytes = \"1\"\n[[bin]]\nname = \"x\"\n";
        let members = workspace(&[("a", &[]), ("b", &[])]);
        let tree = Tree::of(&[("a/Cargo.toml", good), ("b/Cargo.toml", bad)]);
        let found = whats(&manifests(&tree, &members));
        assert_eq!(found.lines().count(), 2, "{found}");
        assert!(found.contains("b/Cargo.toml:2:"), "{found}");
    }

    #[test]
    fn an_unused_workspace_dependency_is_refused() {
        let root = "[workspace.dependencies]\nbytes = \"1\"\nanyhow = { version = \"1\" }\n\n[profile.dev]\nopt = \"1\"\n";
        let tree = Tree::of(&[("Cargo.toml", root)]);
        let found = whats(&unused_versions(
            &tree,
            &workspace(&[("model", &["bytes"])]),
        ));
        assert_eq!(
            found,
            "Cargo.toml: anyhow has a version, but no crate depends on it"
        );
    }

    #[test]
    fn too_many_dependencies_cause_a_warning() {
        let rows: String = (0..DEPENDENCIES_MENTIONED)
            .map(|name| format!("| c{name} | a | b |\n"))
            .collect();
        let text = format!(
            "<!-- dependencies -->\n| crate | what for | to leave |\n|---|---|---|\n{rows}"
        );
        let tree = Tree::of(&[(DEPENDENCIES, &text)]);
        assert_eq!(many_dependencies(&tree, &Workspace::default()).len(), 1);
        assert_eq!(
            many_dependencies(&Tree::default(), &Workspace::default()),
            []
        );
    }

    #[test]
    fn the_list_of_dependencies_must_match_the_manifests() {
        let text = "<!-- dependencies -->\n| crate | what for | to leave |\n|---|---|---|\n| `bytes` | slices | a week |\n\
                    | `serde` | | |\n";
        let tree = Tree::of(&[(DEPENDENCIES, text)]);
        let found = whats(&dependencies(
            &tree,
            &workspace(&[("model", &["bytes", "tokio"])]),
        ));
        assert!(found.contains("no line for tokio"), "{found}");
        assert!(
            found.contains("serde has a line, but no crate depends on it"),
            "{found}"
        );
        assert!(found.contains("line of serde has an empty cell"), "{found}");
        assert!(!found.contains("bytes"), "{found}");
    }
}
