"""Runs the tests of the Node.js package's queues, and the programs of the guide to jobs."""

import json
import shutil
import subprocess
import time
from pathlib import Path

import pytest

from clients.packages import WITH_NODE
from clients.test_guides import programs_of
from rig import faketime
from rig.waiting import PATIENCE, until

pytestmark = WITH_NODE

CONNECTING = """
import { connect } from "@felix/node";
import { once } from "node:events";
import { setTimeout } from "node:timers/promises";

const client = await connect();
const queue = client.queue("jobs", { create: true });
"""


def node(script):
    """The command that runs a script, which has a `client` and its `queue`."""
    return ["node", "--input-type=module", "--eval", f"{CONNECTING}{script}\nawait client.close();"]


def run(project, environment, script):
    """Returns the JSON that a script has printed."""
    return json.loads(subprocess.check_output(node(script), cwd=project, env=environment, timeout=PATIENCE) or "null")


def test_node_queues_keep_their_promises(dev, project):
    tests = shutil.copy(Path(__file__).parent / "node/queues.test.mjs", project)
    principal = f"p:web-{dev.cluster.namespace}"
    dev.felixctl("rbac", "policy", "add", principal, f"stream:dev/{dev.cluster.namespace}/own", "stream.publish")
    token = dev.cluster.bootstrap("dev", "dev-token", {"principal": principal})["felix_token"]
    subprocess.run(["node", tests], env=dev.environment | {"PUBLISHER_TOKEN": token}, check=True)


def test_only_the_job_that_kills_a_node_worker_becomes_a_dead_letter(dev, project):
    run(project, dev.environment, "await queue.addMany(Array.from({ length: 12 }, (_, data) => ({ data })));")
    # Time itself is the condition: the jobs of one claim must overlap.
    worker = node("""
        const handle = (job) => (job.json() === 3 ? process.exit(9) : setTimeout(100));
        await queue.worker(handle, { concurrency: 8, name: "restarted" }).runUntilEmpty();
    """)
    statuses = [subprocess.run(worker, cwd=project, env=dev.environment, timeout=PATIENCE).returncode for _ in range(6)]
    counts = [len(dev.cluster.json("queue", "jobs", "jobs", "--state", state)["items"]) for state in ("dead", "done")]
    assert (statuses, counts) == ([9] * 5 + [0], [1, 11])


@pytest.mark.parametrize("error", [-12, 12])
def test_a_delay_does_not_depend_on_the_clock_of_the_node_program_that_adds(dev, project, error):
    script = """
        const now = await queue.add(1, { id: "now" });
        const later = await queue.add(2, { delayMs: 3_600_000 });
        const committed = await client.transact((txn) => txn.addJob(queue, 3, { delayMs: 3_600_000 }));
        console.log(JSON.stringify(await Promise.all([now, later, committed].map((job) => job.status()))));
    """
    before = time.time()
    now, *delayed = run(project, dev.environment | faketime.clock_at(before + error), script)
    assert now["state"] == "waiting"
    for job in delayed:
        assert before <= job["dueMs"] / 1000 - 3600 <= time.time()


@pytest.mark.parametrize("quota", ["--storage-bytes", "--publish-bytes-per-second"])
def test_a_node_worker_finishes_each_job_once_at_a_quota(single, project, quota):
    run(project, single.environment, "await queue.addMany(Array.from({ length: 10 }, (_, data) => ({ data })));")
    single.run("quota", "set", quota, 1)
    # One such job uses up the rate for hours.
    filler = ["queue", "add", "jobs", "x" * 50_000, "--delay", "1h"]
    until(lambda: "quota" in single.attempt(*filler, timeout="1s").stderr, "the quota")
    script = """
        const ran = [];
        const handle = (job) => job.progress(ran.push(job.json())).then(() => job.json());
        await queue.worker(handle).runUntilEmpty({ raiseErrors: true });
        console.log(JSON.stringify([ran, (await queue.jobs("done")).jobs.map((job) => job.result)]));
    """
    assert run(project, single.environment, script) == [list(range(10))] * 2


def test_node_adds_that_are_not_awaited_keep_their_order_through_a_failover(cluster, project):
    cluster.run("queue", "create", "jobs")
    adder = node("""
        const [adds, ran] = [[], []];
        let hasFailedOver = false;
        process.stdin.on("end", () => (hasFailedOver = true)).resume();
        console.log((await queue.add(-1, { key: "k" })).added);
        for (let number = 0; !hasFailedOver; number++) {
          adds.push(queue.add(number, { key: "k", id: number % 2 ? `id-${number}` : undefined }));
          await setTimeout(20);
        }
        const added = (await Promise.all(adds)).map((job) => job.added);
        await queue.worker((job) => void ran.push(job.json())).runUntilEmpty();
        console.log(JSON.stringify([added, ran]));
    """)
    leader, pipe = cluster.leader("jobs"), subprocess.PIPE
    with subprocess.Popen(adder, cwd=project, env=cluster.environment, stdin=pipe, stdout=pipe) as adding:
        adding.stdout.readline()
        with cluster.fault("kill", leader):
            until(lambda: cluster.attempt("queue", "job", "jobs", "id-1").returncode == 0, "the new leader")
            added, ran = json.loads(adding.communicate(timeout=PATIENCE)[0])
    assert (all(added), ran) == (True, list(range(-1, len(added))))


def test_a_node_handler_hears_of_sigterm_and_its_cleanup_has_an_open_client(dev, project):
    worker = node("""
        const handle = async (job, { stopping, signal }) => {
          console.log("working");
          try {
            await once(stopping, "abort");
            await setTimeout(3_600_000, null, { signal });
          } finally {
            await queue.add("checkpoint", { id: "checkpoint" });
          }
        };
        await queue.add("long", { id: "long" });
        await queue.worker(handle, { graceMs: 100 }).run();
    """)
    with subprocess.Popen(worker, cwd=project, env=dev.environment, stdout=subprocess.PIPE) as working:
        working.stdout.readline()
        working.terminate()
    waiting = dev.cluster.json("queue", "jobs", "jobs", "--state", "waiting")["items"]
    assert (working.returncode, [job["id"] for job in waiting]) == (0, ["long", "checkpoint"])


def test_the_job_that_one_language_adds_in_the_guide_runs_in_the_other(dev, python, project):
    commands = {}
    for language, interpreter, suffix in ("python", python, "py"), ("js", "node", "mjs"):
        for role, program in zip(("work", "add"), programs_of("jobs.md", language)[:2], strict=True):
            (project / f"{role}.{suffix}").write_text(program)
            commands[role, language] = [interpreter, project / f"{role}.{suffix}"]
    for adder, runner in ("python", "js"), ("js", "python"):
        with subprocess.Popen(commands["work", runner], env=dev.environment) as worker:
            try:
                printed = subprocess.check_output(commands["add", adder], env=dev.environment, timeout=PATIENCE)
            finally:
                worker.terminate()
        assert printed == b"sent to ann\n"
