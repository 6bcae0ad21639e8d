"""Runs the tests of the Node.js package's queues, and the programs of the guide to jobs."""

import shutil
import subprocess
from pathlib import Path

from clients.packages import WITH_NODE
from clients.test_guides import programs_of
from rig.waiting import PATIENCE

pytestmark = WITH_NODE


def test_node_queues_keep_their_promises(dev, project):
    tests = shutil.copy(Path(__file__).parent / "node/queues.test.mjs", project)
    subprocess.run(["node", tests], env=dev.environment, check=True)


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
