//! Tests that commands mention what they skip, create or wait for.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use super::node::Node;
use super::shell::{Finished, numbers};

#[test]
fn a_worker_is_told_of_records_that_were_removed_before_it_got_them() {
    let node = Node::ephemeral();
    let commands = [
        ("a", "group consume orders a --count 1 --ack auto"),
        ("b", "group consume orders b --count 1 --exec true"),
        ("c", "group poll orders c --wait 20s"),
    ];
    for (group, _) in commands {
        node.ok(&["group", "create", "orders", group, "--at", "earliest"]);
    }
    node.feed("pub orders", numbers(1..=5)).ok();
    node.sh("stream purge orders --yes").ok();
    node.sh("pub orders kept").ok();
    for (_, command) in commands {
        node.sh(command).says(0, &["removed up to 5 records"]);
    }
}

#[test]
fn a_worker_is_told_that_its_stream_was_created_again() {
    let node = Node::ephemeral();
    node.sh("pub orders old").ok();
    let mut worker = node.spawn("group consume orders g --count 2 --ack auto", Stdio::null());
    let mut output = BufReader::new(worker.stdout.as_mut().unwrap());
    output.read_line(&mut String::new()).unwrap();
    node.sh("stream rm orders --yes").ok();
    node.sh("stream create orders").ok();
    node.sh("pub orders new").ok();
    Finished::from(worker).says(0, &["removed and created again"]);
}

#[test]
fn making_a_stream_in_memory_says_what_is_given_up() {
    let node = Node::ephemeral();
    node.sh("stream set orders --durable false --yes")
        .says(0, &["waiting jobs", "--durable true"]);
}

#[test]
fn a_cron_step_that_is_longer_than_its_field_is_refused() {
    let node = Node::ephemeral();
    for (id, cron, is_refused) in [("a", "*/90 * * * *", true), ("b", "*/60 */24 * * *", false)] {
        let ran = node.run(&["schedule", "add", "orders", id, "x", "--cron", cron]);
        let said = String::from_utf8_lossy(&ran.stderr);
        assert_eq!(said.contains("longer than its field"), is_refused, "{said}");
        assert_eq!(ran.status.success(), !is_refused, "{said}");
    }
}

#[test]
fn a_cron_schedule_that_replaces_one_on_another_shard_says_so_and_survives_a_race() {
    let node = Node::ephemeral();
    node.sh("stream create jobs --shards 4 --routing modulo")
        .ok();
    let add = |key: &str| {
        let line = format!("schedule add jobs nightly x --cron @daily --key {key}");
        node.spawn(&line, Stdio::null())
    };
    Finished::from(add("a")).ok();
    Finished::from(add("b")).says(0, &["this replaced"]);
    for _ in 0..5 {
        for racer in [add("a"), add("b")] {
            Finished::from(racer).ok();
        }
        assert!(node.sh("schedule ls jobs").ok().contains("nightly"));
    }
}

#[test]
fn a_ready_role_that_has_only_kafka_acls_gets_a_warning() {
    let node = Node::ephemeral();
    node.sh("rbac policy add role:worker stream:dev/default/orders kafka.read")
        .ok();
    node.sh("service-account create w --role role:worker --credentials w.felix")
        .says(0, &["only what its Kafka ACLs allow"]);
}

#[test]
fn assigning_a_ready_role_does_not_give_its_holders_back_the_rules_that_were_removed() {
    let node = Node::ephemeral();
    node.sh("service-account create a --role role:publisher")
        .ok();
    node.sh("rbac policy rm role:publisher stream:dev/*/* stream.publish --yes")
        .ok();
    node.sh("service-account create b --role role:publisher")
        .says(2, &["its earlier holders"]);
    let rules = node.sh("rbac policy ls --subject role:publisher");
    assert!(!rules.stdout.contains("stream.publish"), "{}", rules.stdout);
}

#[test]
fn lines_that_are_read_after_their_delay_has_run_out_get_a_warning() {
    let node = Node::ephemeral();
    node.feed("pub orders --in 0", "a\n")
        .says(0, &["has run out"]);
}

#[test]
fn commands_that_wait_for_records_say_when_no_broker_answers() {
    let node = Node::ephemeral();
    node.sh("pub orders x").ok();
    node.sh("cache put config k v").ok();
    let commands = [
        "sub orders --from earliest",
        "cache watch config --key k --retained",
        "group consume orders g --ack auto",
    ];
    let mut children = commands.map(|command| node.spawn(command, Stdio::null()));
    for child in &mut children {
        let mut output = BufReader::new(child.stdout.as_mut().unwrap());
        output.read_line(&mut String::new()).unwrap();
    }
    let _home = node.stop();
    let warned = children.map(|mut child| {
        let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
        let warned = lines.any(|line| line.unwrap().contains("trying to reconnect"));
        child.kill().unwrap();
        child.wait().unwrap();
        warned
    });
    assert_eq!(warned, [true; 3]);
}

#[test]
fn seeking_a_misspelt_group_says_that_it_is_created() {
    let node = Node::ephemeral();
    assert_eq!(node.sh("group create orders billing").stderr, "");
    assert_eq!(node.sh("group seek orders billing --to 0").stderr, "");
    node.sh("group seek orders biling --to 0")
        .says(0, &["is now created", "did you mean billing?"]);
}

#[test]
fn a_policy_for_a_misspelt_group_says_that_it_is_created() {
    let node = Node::ephemeral();
    node.sh("group create orders billing").ok();
    assert_eq!(
        node.sh("group policy orders billing --attempts 3").stderr,
        ""
    );
    node.sh("group policy orders biling --attempts 3")
        .says(0, &["is now created", "did you mean billing?"]);
}

#[test]
fn a_grant_or_revocation_that_cannot_work_gets_a_warning() {
    let node = Node::ephemeral();
    node.sh("service-account create app --credentials app.felix")
        .ok();
    let policy = "rbac policy add role:r stream:dev/default/orders";
    assert_eq!(node.sh(&format!("{policy} stream.publish")).stderr, "");
    assert_eq!(node.sh("rbac grouping add sa:app role:r").stderr, "");
    for (command, warning) in [
        (&*format!("{policy} cache.read"), "allows nothing"),
        ("rbac grouping add app role:r", "principal is sa:app"),
        ("rbac grouping add sa:ap role:r", "no principal sa:ap;"),
        ("rbac grouping add role:r sa:app", "not a role"),
        ("revoke principal app --yes", "principal is sa:app"),
    ] {
        node.sh(command).says(0, &[warning]);
    }
    node.sh("rbac policy add role:r stream:dve/default/orders stream.publish")
        .says(4, &["the object is in tenant dve"]);
}

#[test]
fn a_retention_quota_says_that_it_deletes_records() {
    Node::ephemeral()
        .sh("quota set --stream-retention-bytes 10")
        .says(2, &["every shard of the tenant", "--yes"]);
}

#[test]
fn copies_of_in_memory_data_are_refused() {
    let node = Node::steady_cluster();
    for kind in ["stream", "cache"] {
        node.sh(&format!("{kind} create m --durable false --replication 3"))
            .says(2, &[]);
    }
}

#[test]
fn only_commands_that_have_the_wait_flag_suggest_it() {
    let node = Node::ephemeral();
    node.sh("read ordrs").says(3, &["--wait"]);
    for command in ["transaction ls --stream ordrs", "group describe ordrs g"] {
        let failed = node.sh(command);
        failed.says(3, &["did you mean orders"]);
        assert!(!failed.stderr.contains("--wait"), "{}", failed.stderr);
    }
}
