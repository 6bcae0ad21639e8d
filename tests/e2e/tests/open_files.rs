//! A node stays within its limit on open files.

use std::process::Command;

use felix_e2e::Home;

#[tokio::test]
async fn more_shards_are_written_than_files_may_be_open() {
    let scripts = tempfile::tempdir().unwrap();
    let (source, program) = (
        scripts.path().join("source"),
        scripts.path().join("limited"),
    );
    let script = concat!(
        "#!/bin/sh\nulimit -Sn 64\nulimit -Hn 160\nexec '",
        env!("CARGO_BIN_EXE_felix-e2e"),
        "' \"$@\"\n"
    );
    std::fs::write(&source, script).unwrap();
    // Copied by another process: a file that this one wrote may still be open in a child of another test.
    let installed = Command::new("install").args([&source, &program]).status();
    assert!(installed.unwrap().success());
    let home = Home::new(program).unwrap();
    let node = home.start().await.unwrap();
    home.ok(&["stream", "create", "wide", "--shards", "170"])
        .await
        .unwrap();
    let client = node.client().await.unwrap();
    for shard in 0..170 {
        let publisher = client.publisher("wide").unwrap().shard(shard);
        publisher.publish("x").await.unwrap();
    }
    assert_eq!(home.payloads("wide").await.unwrap().len(), 170);
    assert!(
        !node.log().contains("Too many open files"),
        "{}",
        node.log()
    );
}
