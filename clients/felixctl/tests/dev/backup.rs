//! Backs up a running node and restores it.

use std::path::Path;

use super::node::Node;

#[test]
fn a_backup_of_a_running_node_is_restored_and_serves() {
    let node = Node::start(tempfile::tempdir().expect("a home"), &[]);
    node.ok(&["pub", "orders", "before", "--key", "k", "-H", "a=b"]);
    node.ok(&["stream", "create", "clicks", "--shards", "2"]);
    node.ok(&["pub", "clicks", "one"]);
    let path = |name: &str| {
        node.home
            .path()
            .join(name)
            .to_str()
            .expect("a path")
            .to_owned()
    };
    let (copy, data) = (path("copy"), path("data"));
    assert_eq!(node.json(&["backup", &copy])["location"], copy.as_str());
    node.ok(&["pub", "orders", "after"]);
    let (exit, _) = node.fails(&["backup", &copy]);
    assert_eq!(exit, 7, "a backup goes into a new directory");
    node.ok(&["restore", &copy, "--data-dir", &data, "--dry-run"]);
    assert!(!Path::new(&data).exists(), "a check restores nothing");
    node.ok(&["restore", &copy, "--data-dir", &data]);
    let (exit, _) = node.fails(&["restore", &copy, "--data-dir", &data]);
    assert_eq!(exit, 7, "a restore never overwrites");
    let (home, _) = node.stop();
    let restored = Node::start(home, &["--data-dir", &data]);
    let format = ["-f", "%o %k %h %v\\n"];
    let read = restored.ok(&[&["read", "orders"], &format[..]].concat());
    assert_eq!(read, "0 k a=b before\n", "the copy is as old as the backup");
    assert_eq!(restored.ok(&["read", "clicks"]), "one\n");
    restored.ok(&["pub", "orders", "next"]);
    let offset = restored.ok(&["read", "orders", "--last", "1", "-f", "%o"]);
    let offset: u64 = offset.trim().parse().expect("an offset");
    assert!(offset > 1, "the offset of `after` is not used again");
}

#[test]
fn a_wrong_command_or_path_is_not_reported_as_a_bad_backup() {
    let node = Node::start(tempfile::tempdir().expect("a home"), &[]);
    node.sh("backup list").says(2, &["give ./list"]);
    node.sh("cluster backup ls").says(2, &["give ./ls"]);
    node.sh("backup verify cpy")
        .says(3, &["cpy does not exist"]);
}

#[test]
fn a_damaged_backup_is_not_restored() {
    let node = Node::start(tempfile::tempdir().expect("a home"), &[]);
    let copy = node.home.path().join("copy");
    node.ok(&["backup", copy.to_str().expect("a path")]);
    let ledger = copy.join("ledger.tar");
    let mut bytes = std::fs::read(&ledger).expect("the ledger's archive");
    *bytes.last_mut().expect("a byte") ^= 1;
    std::fs::write(&ledger, bytes).expect("damaged");
    let data = node.home.path().join("data");
    let args = ["restore", copy.to_str().expect("a path"), "--data-dir"];
    let (exit, stderr) = node.fails(&[&args[..], &[data.to_str().expect("a path")]].concat());
    assert_eq!(exit, 1, "{stderr}");
    let left = std::fs::read_dir(&data).map_or(0, Iterator::count);
    assert_eq!(left, 0, "a failed restore leaves no files");
}
