"""Tests the Python and Node.js packages as users install them.

    python tests/clients/run.py PROGRAMS                 packages the libraries in PROGRAMS and runs every check
    python tests/clients/run.py PROGRAMS --from-source   builds the packages as users do, and runs the guides

FELIX_CHECK selects checks by name, and harness.py describes the cluster. FELIX_PROFILE picks Cargo's profile for --from-source.
"""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from functools import partial
from pathlib import Path

import packages
import scenarios
from harness import HERE, PATIENCE, ROOT, Checks, eventually, start_dev

PROGRAMS = Path(sys.argv[1]).resolve()
TSC = ROOT / "clients/node/node_modules/.bin/tsc"


def programs_of(guide, language):
    return re.findall(rf"```{language}\n(.*?)```", (ROOT / "docs/guides" / guide).read_text(), re.DOTALL)


def the_programs_of_the_guide_run(guide, language, interpreter, file):
    """Each block is a whole program. The last one is a worker, which runs until SIGTERM."""
    *programs, worker = programs_of(guide, language)
    # The guides begin with one broker.
    with start_dev(brokers=1) as dev:
        run = {"args": [interpreter, file], "cwd": file.parent, "env": dev.environment, "text": True}
        for program in programs:
            file.write_text(program)
            assert "hello" in subprocess.check_output(**run, timeout=PATIENCE), program
        file.write_text(worker)
        with subprocess.Popen(**run, stdout=subprocess.PIPE) as process:
            first = process.stdout.readline()
            process.terminate()
            process.communicate()
        assert "hello" in first and process.returncode == 0, (first, process.returncode)


def the_workers_of_the_transactions_guide_apply_each_job_once(dev, python, project):
    """Each language's worker gets the guide's two jobs, and continues from the balance that the one before left."""
    (setup,), (rust,) = programs_of("transactions.md", "sh"), programs_of("transactions.md", "rust")
    assert (ROOT / "clients/rust/examples/deposits.rs").read_text().split("\n\n", 1)[1] == rust
    commands = [[PROGRAMS / "examples/deposits"]]
    for language, interpreter, file in ("python", python, "deposits.py"), ("js", "node", "deposits.mjs"):
        (program,) = programs_of("transactions.md", language)
        (project / file).write_text(program)
        commands.append([interpreter, project / file])
    lines = [shlex.split(line)[1:] for line in setup.splitlines()]
    for command in commands:
        for words in lines:
            dev.felixctl(*words)
        lines = [words for words in lines if words[0] == "pub"]
        with subprocess.Popen(command, cwd=project, env=dev.environment) as worker:
            try:
                eventually(lambda: worker.poll() is not None or dev.is_finished("deposits", "ledger"))
            finally:
                worker.terminate()
        assert worker.returncode == 0, command
    eventually(lambda: len(dev.records("statements")) >= 6)
    statements = [record["value"] for record in dev.records("statements")]
    assert statements == [f"ann {balance}" for balance in (20, 42, 62, 84, 104, 126)], statements


def the_types_of_the_python_package_hold(python):
    folder = python.parents[1]
    for number, program in enumerate(programs_of("python.md", "python") + programs_of("transactions.md", "python")):
        (folder / f"guide{number}.py").write_text(program)
    mypy = [sys.executable, "-m", "mypy", "--strict", "--python-executable", python, "--cache-dir", folder / "mypy"]
    subprocess.run([*mypy, ROOT / "clients/python/felix"], check=True)
    subprocess.run([*mypy, HERE / "types/usage.py", *folder.glob("guide*.py")], check=True, cwd=folder)
    (site,) = folder.glob("lib/*/site-packages")
    # The other modules have their types inline.
    stubtest = [sys.executable, "-m", "mypy.stubtest", "felix._native"]
    subprocess.run(stubtest, check=True, cwd=site)


def the_types_of_the_node_package_hold(project):
    files = [shutil.copy(HERE / "types/usage.mts", project / name) for name in ("usage.mts", "usage.cts")]
    options = ["--noEmit", "--strict", "--module", "nodenext", "--target", "es2022"]
    subprocess.run([TSC, *options, *files], check=True, cwd=project)


def checks_pass(command, environment=None):
    inherited = {name: value for name, value in (environment or os.environ).items() if name != "FELIX_CHECK"}
    subprocess.run(command, check=True, env=inherited)


def test_installed(checks, work):
    python = packages.install_python(packages.wheel_of_library(PROGRAMS / "libfelix_python.so", work), work / "python")
    project = packages.install_node(PROGRAMS / "libfelix_node.so", work / "node")
    run_guides(checks, [python], project)
    checks.run(the_types_of_the_python_package_hold, python)
    checks.run(the_types_of_the_node_package_hold, project)
    commands = {
        "rust": [PROGRAMS / "examples/scenario-driver"],
        "python": [python, HERE / "drivers/driver.py"],
        "node": ["node", shutil.copy(HERE / "drivers/driver.mjs", project)],
    }
    with start_dev() as dev:
        for language, command in commands.items():
            checks.run_module(scenarios, dev, partial(scenarios.Driver, command, dev.environment), label=language)
        checks.run(the_workers_of_the_transactions_guide_apply_each_job_once, dev, python, project)
        harness = [sys.executable, str(HERE / "harness.py"), str(PROGRAMS), str(dev.home)]
        environment = dev.environment | {"HARNESS": json.dumps(harness), "READY": str(dev.home / "ready.json")}
        tests = shutil.copy(HERE / "node.test.mjs", project)
        checks.run(checks_pass, ["node", "--expose-gc", tests], environment, label="node package")
    with start_dev(brokers=1) as dev:
        checks.run_module(scenarios, dev, partial(scenarios.Driver, commands["rust"], dev.environment), label="one broker")
    with start_dev(brokers=3, moves=False) as cluster:
        checks.run(scenarios.killing_the_leader_loses_and_repeats_nothing, cluster, commands)
    for label, script, *options in (
        ("python package", HERE / "python_package.py"),
        ("workers and schedules", HERE / "workers.py"),
        ("transactions", HERE / "transactions.py"),
        ("conformance", HERE.parent / "conformance/pypi_client.py", "--ours"),
    ):
        checks.run(checks_pass, [python, script, PROGRAMS, *options], label=label, seconds=900)


def test_from_source(checks, work):
    wheel = packages.install_python(packages.wheel_from_source(work), work / "wheel")
    git = packages.install_python(f"git+file://{ROOT}#subdirectory=clients/python", work / "git")
    run_guides(checks, [wheel, git], packages.install_node(None, work / "node"))


def run_guides(checks, interpreters, project):
    for python in interpreters:
        file = python.parents[1] / "start.py"
        checks.run(the_programs_of_the_guide_run, "python.md", "python", python, file, label=file.parent.name)
    checks.run(the_programs_of_the_guide_run, "node.md", "js", "node", project / "start.mjs", label="node")


if __name__ == "__main__":
    sys.argv[1] = str(PROGRAMS)
    results = Checks()
    with tempfile.TemporaryDirectory(prefix="felix-clients-") as directory:
        (test_from_source if "--from-source" in sys.argv else test_installed)(results, Path(directory))
    results.finish()
