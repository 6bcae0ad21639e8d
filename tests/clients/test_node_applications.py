"""What an application in Node.js meets first: its own mistakes, the test fixture and Keyv."""

import json
import os
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

from clients.packages import WITH_NODE
from clients.test_guides import TSC, programs_of
from rig.processes import PROGRAMS
from rig.waiting import PATIENCE, until

HERE = Path(__file__).resolve().parent
PIPES = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
pytestmark = WITH_NODE


def run(*command, folder, environment):
    subprocess.run(command, cwd=folder, env=environment, check=True)


def test_mistakes_are_reported_and_results_print_as_text(dev, project):
    names = {name: dev.stream(shards=1) for name in ("SEVENS", "UNTOUCHED", "SCRATCH")} | {"CACHE": dev.cache()}
    run("node", shutil.copy(HERE / "node/mistakes.test.mjs", project), folder=project, environment=dev.environment | names)


WITH_TIMEOUTS = """
require("@felix/node").connect({ requestTimeoutMs: 3_600_000 }).then(async (client) => {
  console.log("connected");
  for await (const _ of process.stdin);
  const options = { signal: AbortSignal.timeout(100) };
  const outcomes = await Promise.allSettled([
    client.cache("config").get("k", options),
    client.counter("stats").add("k", 1, options),
    client.publish("orders", "x", options),
    client.group("orders", "g").describe(options),
    client.transact((txn) => txn.get("config", "k", options), options),
  ]);
  console.log(...new Set(outcomes.map(({ reason }) => reason?.name)));
});
"""


def test_a_call_to_a_frozen_broker_ends_at_its_own_timeout_and_lets_the_process_end(single, project):
    with subprocess.Popen(["node", "--eval", WITH_TIMEOUTS], cwd=project, env=single.environment, **PIPES) as node:
        try:
            assert node.stdout.readline() == "connected\n"
            with single.fault("pause", "dev"):
                assert node.communicate(timeout=PATIENCE)[0] == "TimeoutError\n"
        finally:
            node.kill()


@pytest.fixture
def developer(tmp_path):
    """The environment of a developer who has felixctl, and variables for a cluster that tests must not use."""
    path = f"{PROGRAMS}:{os.environ['PATH']}"
    return {"PATH": path, "TMPDIR": str(tmp_path), "HOME": str(tmp_path), "FELIX_CONTEXT": "production"}


def processes_in(folder):
    """The processes whose arguments name the folder."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        try:
            if bytes(folder) in (process / "cmdline").read_bytes():
                found.append(process.name)
        except OSError:
            continue
    return found


def await_nothing_left(folder):
    until(lambda: not processes_in(folder) and not any(folder.iterdir()), "the node and its files to go")


def test_each_test_gets_a_clean_sandbox(shared, project, developer, tmp_path):
    """The guide's test joins ours, so that one node serves both."""
    (guide,) = programs_of("node-testing.md", "js")
    (project / "guide.test.mjs").write_text(guide)
    shutil.copy(HERE / "node/sandbox.test.mjs", project)
    (project / "all.test.mjs").write_text('import "./sandbox.test.mjs";\nimport "./guide.test.mjs";\n')
    real = {"brokers": shared.brokers["dev"].address, "tenant": "dev", "token": shared.token, "ignoreEnvironment": True}
    real |= {"caFile": str(shared.ca_file), "serverName": shared.server_name}
    run("node", "--test", "all.test.mjs", folder=project, environment=developer | {"REAL_CLUSTER": json.dumps(real)})
    await_nothing_left(tmp_path)


HANGING_TEST = """
require("node:test")("hangs", async (t) => {
  await require("@felix/node/testing").sandbox(t);
  console.log("ready");
  await new Promise((resolve) => process.stdin.on("data", resolve));
});
"""


def test_a_sandbox_is_removed_when_the_tests_are_killed(project, developer, tmp_path):
    command = ["node", "--eval", HANGING_TEST]
    with subprocess.Popen(command, cwd=project, env=developer, start_new_session=True, **PIPES) as tests:
        try:
            assert "ready\n" in tests.stdout
            assert processes_in(tmp_path) and any(tmp_path.iterdir())
        finally:
            os.killpg(tests.pid, signal.SIGKILL)
    await_nothing_left(tmp_path)


def test_a_sandbox_without_felixctl_says_what_to_install(project, developer, tmp_path):
    command = [shutil.which("node"), "--eval", HANGING_TEST]
    environment = developer | {"PATH": str(tmp_path)}
    tests = subprocess.run(command, cwd=project, env=environment, capture_output=True, text=True, timeout=PATIENCE)
    assert tests.returncode == 1 and "node_not_started" in tests.stdout and "install felixctl" in tests.stdout
    await_nothing_left(tmp_path)


@pytest.fixture
def with_keyv(project, tmp_path):
    """A project that has our package, Keyv and its test suite."""
    modules = tmp_path / "node_modules"
    modules.mkdir()
    for package in [*Path(os.environ["FELIX_KEYV"]).glob("node_modules/[!.]*"), project / "node_modules/@felix"]:
        (modules / package.name).symlink_to(package)
    return tmp_path


def test_keyv_passes_its_own_test_suite(dev, with_keyv):
    shutil.copy(HERE / "keyv/keyv.test.mjs", with_keyv)
    patience = [f"--{limit}={PATIENCE * 1000}" for limit in ("testTimeout", "hookTimeout")]
    environment = dev.environment | {"CACHE": dev.cache()}
    run("node", "node_modules/vitest/vitest.mjs", "run", *patience, folder=with_keyv, environment=environment)


def test_the_keyv_guide_runs_and_its_types_hold(dev, with_keyv):
    (setup,), (program,) = programs_of("keyv.md", "sh"), programs_of("keyv.md", "js")
    dev.felixctl(*setup.split()[1:])
    for name in "keyv", "keyv6":
        (with_keyv / f"{name}.mts").write_text(program.replace('"keyv"', f'"{name}"'))
    types = ["--types", "node", "--typeRoots", TSC.parents[1] / "@types", "--skipLibCheck"]
    options = ["--strict", "--module", "nodenext", "--target", "es2022", *types]
    run(TSC, *options, "keyv.mts", "keyv6.mts", folder=with_keyv, environment=None)
    for name in "keyv", "keyv6":
        output = subprocess.check_output(["node", f"{name}.mjs"], cwd=with_keyv, env=dev.environment, timeout=PATIENCE)
        assert output == b"{ name: 'Ann' }\n"


ACROSS_A_KILL = """
const { Keyv } = require("keyv6");
const keyv = new Keyv(new (require("@felix/node/keyv").KeyvFelix)(process.env.CACHE));
keyv.set("before", 1).then(() => console.log("stored"));
process.stdin.resume().on("end", async () => {
  console.log(await keyv.get("before"), await keyv.set("after", 2), await keyv.get("after"));
});
"""


def test_keyv_keeps_its_entries_when_their_leader_is_killed(cluster, with_keyv):
    cache = cluster.create_cache()
    cluster.make_leader("dev-2", cache, "--cache")
    environment = cluster.environment | {"CACHE": cache}
    with subprocess.Popen(["node", "--eval", ACROSS_A_KILL], cwd=with_keyv, env=environment, **PIPES) as node:
        try:
            assert node.stdout.readline() == "stored\n"
            cluster.kill("dev-2")
            assert node.communicate(timeout=PATIENCE)[0] == "1 true 2\n"
        finally:
            node.kill()
