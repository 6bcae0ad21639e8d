//! Tests work queues through `felixctl group` and the Rust client, against a real node.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use std::process::Stdio;
use std::time::Duration;

use bytes::Bytes;
use felix_client::{AfterFailure, Claim, Client, Group, PollOptions, Record, RetryPolicy, Start};
use felix_e2e::queue::{self, terminate};
use felix_e2e::{Home, Node, eventually};
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

const PATIENCE: Duration = Duration::from_secs(90);

#[tokio::test]
async fn nothing_is_acknowledged_into_a_closed_pipe() {
    let queue = Queue::with_jobs(20).await;
    for line in [
        "consume --count 20 --ack auto",
        "poll --max 5 --ack",
        "consume --count 20 --exec cat",
    ] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let worker = queue
            .command(line)
            .stdout(writer)
            .stderr(Stdio::piped())
            .spawn();
        let output = worker.unwrap().wait_with_output().await.unwrap();
        assert_eq!(output.status.code(), Some(1), "{line}");
        assert!(text(&output.stderr).contains("output_failed"), "{output:?}");
    }
    assert_eq!(queue.attempts().await, [1; 20]);
}

#[tokio::test]
async fn jobs_that_a_worker_never_began_cost_no_attempt() {
    let queue = Queue::with_jobs(10).await;
    for job in 0..5 {
        assert_eq!(
            queue.run("consume --count 1 --ack auto", 0).await.0,
            format!("{job}\n")
        );
    }
    let consumer = queue
        .group
        .consumer("prefetching")
        .wait(Duration::from_millis(50));
    let mut consumer = consumer.await.unwrap();
    consumer.next().await.unwrap().unwrap().ack().await.unwrap();
    consumer.close().await;
    assert_eq!(queue.attempts().await, [1; 4]);
}

#[tokio::test]
async fn a_job_that_hangs_keeps_its_claim_and_holds_up_no_other_job() {
    let queue = Queue::with_jobs(3).await;
    let (_slow, _) = queue
        .start("--visibility 4s", "echo started; sleep 100")
        .await;
    // The second worker gets the only shard once the first job has outlasted a claim.
    assert_eq!(
        queue.run("consume --count 2 --ack auto", 0).await.0,
        "1\n2\n"
    );
    assert_eq!(queue.group.describe(0).await.unwrap().in_flight, 1);
}

#[tokio::test]
async fn sigterm_reaches_the_job_and_gives_its_record_back_uncounted() {
    let queue = Queue::with_jobs(2).await;
    let polite = "trap 'echo bye; exit 1' TERM; (echo started; exec sleep 100) & wait";
    let deaf = "trap '' TERM; printf 'started\\nbye\\n'; sleep 100";
    for (flags, job) in [("", polite), ("--grace 100ms", deaf)] {
        let (mut worker, lines) = queue.start(flags, job).await;
        terminate(&worker).unwrap();
        assert!(worker.wait().await.unwrap().success());
        assert_eq!(rest(lines).await, ["bye"]);
    }
    assert_eq!(queue.attempts().await, [1, 1]);
}

#[tokio::test]
async fn a_program_that_finishes_after_sigterm_is_acknowledged() {
    let queue = Queue::with_jobs(1).await;
    let script = "trap 'exit 0' TERM; (echo started; exec sleep 100) & wait";
    std::fs::write(queue.home.path().join("job.sh"), script).unwrap();
    let (mut worker, _lines) = queue.start("", "sh job.sh").await;
    terminate(&worker).unwrap();
    assert!(worker.wait().await.unwrap().success());
    assert_eq!(queue.group.describe(0).await.unwrap().committed, Some(1));
}

#[tokio::test]
async fn a_killed_worker_leaves_no_process_and_costs_only_its_own_job_an_attempt() {
    let queue = Queue::with_jobs(3).await;
    let (mut worker, lines) = queue
        .start("--visibility 1s", "sleep 100 & echo started; wait")
        .await;
    worker.kill().await.unwrap();
    let lapsed = async || (queue.group.describe(0).await.ok()?.in_flight == 0).then_some(());
    eventually(lapsed).await.unwrap();
    assert_eq!(queue.attempts().await, [2, 1, 1]);
    assert!(rest(lines).await.is_empty());
}

#[tokio::test]
async fn a_dead_letter_has_the_exit_status_and_the_end_of_megabytes_of_errors() {
    let queue = Queue::with_jobs(1).await;
    let job = "head -c 2000000 /dev/zero >&2; echo card declined >&2; exit 3";
    let (_, errors) = queue
        .run(&format!("consume --delay 0 --count 5 --exec {job}"), 0)
        .await;
    let reason = queue.reason().await;
    assert!(
        reason.starts_with("exit status 3: …") && reason.ends_with("card declined"),
        "{reason}"
    );
    assert!(errors.contains("attempt 5 failed (exit status 3); the record is now a dead letter"));
}

#[tokio::test]
async fn a_job_timeout_ends_a_job_that_forks_and_never_reads_its_input() {
    let queue = Queue::with_jobs(0).await;
    queue
        .client
        .publish("orders", vec![b'x'; 500_000])
        .await
        .unwrap();
    queue.run("policy --attempts 1", 0).await;
    queue.run("consume --count 1 --job-timeout 200ms --grace 100ms --exec trap '' TERM; sleep 100 & sleep 100", 0).await;
    assert_eq!(queue.reason().await, "timed out after 200ms");
}

#[tokio::test]
async fn a_job_gets_its_exact_key() {
    let queue = Queue::with_jobs(0).await;
    queue
        .client
        .publish("orders", Record::new("job").key(vec![0, 1, 255]))
        .await
        .unwrap();
    assert_eq!(
        queue
            .run("consume --count 1 --exec echo $FELIX_KEY_BASE64", 0)
            .await
            .0,
        "AAH/\n"
    );
}

#[tokio::test]
async fn retries_follow_the_policy_of_the_group_after_a_crash() {
    let queue = Queue::with_jobs(1).await;
    queue.run("policy --attempts 3 --backoff 10ms", 0).await;
    queue.run("policy --jitter 0", 0).await;
    queue.node.kill().await.unwrap();
    let node = queue.home.start().await.unwrap();
    let group = node
        .client()
        .await
        .unwrap()
        .group("orders", "billing")
        .unwrap();
    let mut worker = group.worker("w").await.unwrap();
    let retry = |ms| AfterFailure::Retry(Duration::from_millis(ms));
    for expected in [retry(10), retry(40), AfterFailure::DeadLetter] {
        assert_eq!(
            worker.next().await.unwrap().fail("down").await,
            Ok(expected)
        );
    }
}

#[tokio::test]
async fn an_invalid_policy_is_refused_with_the_bad_value_and_changes_nothing() {
    let queue = Queue::with_jobs(0).await;
    for (flag, value) in [
        ("attempts", "0"),
        ("attempts", "-1"),
        ("jitter", "150"),
        ("multiplier", "101"),
        ("backoff", "1h"),
        ("backoff-max", "2d"),
    ] {
        let (_, error) = queue.run(&format!("policy --{flag} {value}"), 2).await;
        assert!(error.contains(flag) && error.contains(value), "{error}");
    }
    let mut policy = RetryPolicy::default();
    policy.attempts = 0;
    let refused = queue
        .group
        .set_retry_policy(0, Some(policy))
        .await
        .unwrap_err();
    assert!(refused.to_string().contains("attempts is 0"), "{refused}");
    // The refusal affects only that request, so the same client still works.
    assert_eq!(queue.client.groups("orders", 0).await.unwrap(), []);
}

#[tokio::test]
async fn a_misspelt_group_is_not_found_and_the_right_one_is_suggested() {
    let queue = Queue::with_jobs(1).await;
    queue.run("create", 0).await;
    let output = queue
        .home
        .felixctl(&["group", "describe", "orders", "biling"])
        .await
        .unwrap();
    assert_eq!(output.status.code(), Some(3));
    assert!(text(&output.stderr).contains("did you mean billing?"));
}

#[tokio::test]
async fn a_duration_over_the_limit_is_capped_with_a_warning() {
    let queue = Queue::with_jobs(1).await;
    for line in [
        "poll --visibility 2d",
        "extend 0 --visibility 2d",
        "nack 0 --delay 2d",
    ] {
        let (_, warning) = queue.run(line, 0).await;
        assert!(
            warning.contains("2d is over the limit; 12h is used"),
            "{line}"
        );
    }
}

#[tokio::test]
async fn redrive_moves_every_dead_letter_and_a_truncated_list_says_so() {
    let Queue {
        node: _node,
        home,
        group,
        ..
    } = &Queue::with_jobs(10_100).await;
    while group.describe(0).await.unwrap().lag > 0 {
        group
            .set_aside(0, &claim_all(group).await, "no", None)
            .await
            .unwrap();
    }
    let listed = home
        .felixctl(&["group", "dead-letters", "ls", "orders", "billing"])
        .await;
    home.ok(&["group", "dead-letters", "redrive", "orders", "billing"])
        .await
        .unwrap();
    let standing = group.describe(0).await.unwrap();
    assert_eq!((standing.dead_letters, standing.owed), (0, 10_100));
    assert!(text(&listed.unwrap().stderr).contains("100 shown; use --limit for more"));
}

#[tokio::test]
async fn metrics_name_the_groups_that_lag_most_also_after_a_restart() {
    let queue = Queue::with_jobs(110).await;
    for offset in 0..110 {
        let group = queue
            .client
            .group("orders", &format!("g\"{offset}"))
            .unwrap();
        group.create(0, Start::Offset(offset)).await.unwrap();
    }
    queue.node.kill().await.unwrap();
    let node = queue.home.start().await.unwrap();
    let opened = async || (node.metric("felix_groups").await.ok()? > 0.0).then_some(());
    eventually(opened).await.unwrap();
    let metrics = node.admin("metrics").await.unwrap().text().await.unwrap();
    let lags: Vec<_> = metrics
        .lines()
        .filter_map(|line| line.strip_prefix("felix_group_top_lag_records"))
        .collect();
    assert_eq!(lags.len(), 100);
    assert_eq!(lags[0], r#"{stream="dev/default/orders",group="g\"0"} 110"#);
    assert!(lags[99].ends_with(" 11"));
}

#[tokio::test]
async fn the_commands_of_the_guide_do_what_it_says() {
    let queue = Queue::with_jobs(0).await;
    let blocks = include_str!("../../../docs/guides/work-queue.md").split("```");
    let script: String = blocks
        .filter_map(|block| block.strip_prefix("sh\n"))
        .collect();
    let felixctl = queue.home.command().into_std();
    let output = Command::new("sh")
        .args([
            "-ec",
            &format!("felixctl() {{ \"$0\" felixctl \"$@\"; }}\n{script}"),
        ])
        .arg(felixctl.get_program())
        .envs(
            felixctl
                .get_envs()
                .filter_map(|(name, value)| Some((name, value?))),
        )
        .current_dir(queue.home.path())
        .output()
        .await
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    for promised in [
        "charged ann 20",
        "exit status 3: card declined",
        "charged bob 900",
    ] {
        assert!(text(&output.stdout).contains(promised), "{output:?}");
    }
}

#[tokio::test]
async fn every_job_is_done_through_kills_sigterms_and_an_outage() {
    let plan = queue::Plan {
        jobs: 60,
        workers: 3,
        job_ms: 100,
        outage_seconds: 1,
        signals: 4,
        seed: 1,
    };
    let totals = queue::run(&home(), &plan).await.unwrap();
    assert!(totals.is_correct(), "{totals:#?}");
}

/// A node with the group `billing` on the stream `orders`, which has one shard.
struct Queue {
    node: Node,
    home: Home,
    client: Client,
    group: Group,
}

type Output = Lines<BufReader<ChildStdout>>;

impl Queue {
    async fn with_jobs(count: u32) -> Self {
        let home = home();
        let node = home.start().await.unwrap();
        let client = node.client().await.unwrap();
        let publisher = client.publisher("orders").unwrap();
        let jobs: Vec<Bytes> = (0..count).map(|job| job.to_string().into()).collect();
        for batch in jobs.chunks(1_000) {
            publisher
                .send_batch(batch.to_vec())
                .await
                .unwrap()
                .await
                .unwrap();
        }
        let group = client.group("orders", "billing").unwrap();
        Self {
            node,
            home,
            client,
            group,
        }
    }

    /// A `group` command on the queue. Everything after `--exec` is one argument.
    fn command(&self, line: &str) -> Command {
        let mut parts = line.splitn(2, " --exec ");
        let mut words = parts.next().unwrap().split_whitespace();
        let mut command = self.home.command();
        command
            .args(["group", words.next().unwrap(), "orders", "billing"])
            .args(words);
        command
            .args(parts.flat_map(|job| ["--exec", job]))
            .current_dir(self.home.path());
        command
    }

    /// Standard output and standard error of a command that must end with this status.
    async fn run(&self, line: &str, status: i32) -> (String, String) {
        let output = timeout(PATIENCE, self.command(line).output())
            .await
            .unwrap()
            .unwrap();
        assert_eq!(output.status.code(), Some(status), "{line}: {output:?}");
        (text(&output.stdout), text(&output.stderr))
    }

    /// Starts a worker, and waits until its job prints `started`.
    async fn start(&self, flags: &str, job: &str) -> (Child, Output) {
        let mut command = self.command(&format!("consume {flags} --exec {job}"));
        let mut worker = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(worker.stdout.take().unwrap()).lines();
        assert_eq!(lines.next_line().await.unwrap().unwrap(), "started");
        (worker, lines)
    }

    /// The number of the next attempt of every available job.
    async fn attempts(&self) -> Vec<u32> {
        let mut attempts = Vec::new();
        while let claims @ [_, ..] = &claim_all(&self.group).await[..] {
            attempts.extend(claims.iter().map(|claim| claim.attempts));
        }
        attempts
    }

    async fn reason(&self) -> String {
        self.group
            .dead_letters(0, None, 1)
            .await
            .unwrap()
            .remove(0)
            .reason
    }
}

async fn claim_all(group: &Group) -> Vec<Claim> {
    let options = PollOptions {
        max_records: 1_000,
        ..PollOptions::default()
    };
    let records = group.poll(0, &options).await.unwrap();
    records
        .iter()
        .map(|record| Claim {
            offset: record.offset,
            attempts: record.attempts,
        })
        .collect()
}

/// The rest of a worker's output. It ends only when every process of the job has ended.
async fn rest(mut output: Output) -> Vec<String> {
    let mut lines = Vec::new();
    while let Some(line) = timeout(PATIENCE, output.next_line())
        .await
        .unwrap()
        .unwrap()
    {
        lines.push(line);
    }
    lines
}

fn home() -> Home {
    Home::new(env!("CARGO_BIN_EXE_felix-e2e")).unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
