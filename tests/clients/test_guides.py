"""Runs the guides' programs and checks their types, with the Python and Node.js packages as users install them."""

import json
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from clients import packages
from clients.packages import WITH_NODE, WITH_PYTHON
from rig.processes import PROGRAMS, ROOT
from rig.waiting import PATIENCE, until

HERE = Path(__file__).resolve().parent
TSC = ROOT / "clients/node/node_modules/.bin/tsc"


def programs_of(guide, language):
    return re.findall(rf"```{language}\n(.*?)```", (ROOT / "docs/guides" / guide).read_text(), re.DOTALL)


def run_guide(single, guide, language, interpreter, file):
    """Each block is a whole program. The last one is a worker, which runs until SIGTERM."""
    *programs, worker = programs_of(guide, language)
    run = {"args": [interpreter, file], "cwd": file.parent, "env": single.environment, "text": True}
    for program in programs:
        file.write_text(program)
        assert "hello" in subprocess.check_output(**run, timeout=PATIENCE), program
    file.write_text(worker)
    with subprocess.Popen(**run, stdout=subprocess.PIPE) as process:
        try:
            first = process.stdout.readline()
        finally:
            process.terminate()
        process.communicate()
    assert "hello" in first and process.returncode == 0, (first, process.returncode)


@WITH_PYTHON
def test_the_programs_of_the_python_guide_run(single, python):
    run_guide(single, "python.md", "python", python, python.parents[1] / "start.py")


@WITH_NODE
def test_the_programs_of_the_node_guide_run(single, project):
    run_guide(single, "node.md", "js", "node", project / "start.mjs")


@pytest.mark.long
@pytest.mark.timeout(5400)
@pytest.mark.parametrize("source", ["wheel", "git"])
def test_the_python_package_builds_from_source(source, start, tmp_path):
    """FELIX_PROFILE picks Cargo's profile."""
    git = f"git+file://{ROOT}#subdirectory=clients/python"
    requirement = git if source == "git" else packages.wheel_from_source(tmp_path)
    python = packages.install_python(requirement, tmp_path / source)
    run_guide(start(1), "python.md", "python", python, python.parents[1] / "start.py")


@pytest.mark.long
@pytest.mark.timeout(5400)
def test_the_node_package_builds_from_source(start, tmp_path):
    project = packages.install_node(None, tmp_path / "project")
    run_guide(start(1), "node.md", "js", "node", project / "start.mjs")


@WITH_NODE
def test_the_workers_of_the_transactions_guide_apply_each_job_once(dev, python, project):
    """Each language's worker gets the guide's two jobs, and continues from the balance that the one before left."""
    (setup,), (rust,) = programs_of("transactions.md", "sh"), programs_of("transactions.md", "rust")
    assert (ROOT / "clients/rust/examples/deposits.rs").read_text().split("\n\n", 1)[1] == rust
    commands = [[PROGRAMS / "examples/deposits"]]
    for language, interpreter, file in ("python", python, "deposits.py"), ("js", "node", "deposits.mjs"):
        program = programs_of("transactions.md", language)[0]
        (project / file).write_text(program)
        commands.append([interpreter, project / file])
    lines = [shlex.split(line)[1:] for line in setup.splitlines()]
    for command in commands:
        for words in lines:
            dev.felixctl(*words)
        lines = [words for words in lines if words[0] == "pub"]
        with subprocess.Popen(command, cwd=project, env=dev.environment) as worker:
            try:
                until(lambda worker=worker: worker.poll() is not None or dev.is_finished("deposits", "ledger"))
            finally:
                worker.terminate()
        assert worker.returncode == 0, command
    until(lambda: len(dev.records("statements")) >= 6)
    statements = [record["value"] for record in dev.records("statements")]
    assert statements == [f"ann {balance}" for balance in (20, 42, 62, 84, 104, 126)], statements


@WITH_PYTHON
def test_the_sale_of_the_transactions_guide_stops_at_an_empty_stock(dev, python):
    _, program = programs_of("transactions.md", "python")
    assert subprocess.check_output([python, "-c", program], env=dev.environment, text=True) == "sold\nsold out\n"
    assert len(json.loads(dev.felixctl("schedule", "ls", "emails"))["items"]) == 1


@WITH_PYTHON
def test_the_types_of_the_python_package_hold(python):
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


@WITH_NODE
def test_the_types_of_the_node_package_hold(project):
    files = [shutil.copy(HERE / "types/usage.mts", project / name) for name in ("usage.mts", "usage.cts")]
    options = ["--noEmit", "--strict", "--module", "nodenext", "--target", "es2022"]
    subprocess.run([TSC, *options, *files], check=True, cwd=project)
