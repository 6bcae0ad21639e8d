"""The runner never reports a broken or skipped step as passed, and keeps what `--failed` needs."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

pytestmark = pytest.mark.quick

HERE = Path(__file__).parent
PYTEST = "3 passed, 1 skipped, 2 deselected in 0.52s"
NEXTEST = "     Summary [   1.000s] 5 tests run: 5 passed, 0 skipped"


def run(steps, select="select_suites quick", then=""):
    """Declares the steps, and returns the exit status and the output of running them."""
    script = f"""source runner.sh; source summary.sh; tool_absent() {{ false; }}; tool_programs() {{ false; }}; {steps}
        {select}; install_tools; run_steps; summarize; status=$?; {then or ":"}; exit $status"""
    done = subprocess.run(["bash", "-uc", script], cwd=HERE, capture_output=True, text=True)
    return done.returncode, done.stdout


def test_the_totals_of_all_lanes_add_up():
    steps = f"step a quick first 1 '' echo '{PYTEST}'; step b quick web 1 '' echo '{NEXTEST}'; step c full web 1 '' false"
    status, output = run(steps)
    assert status == 0 and output.endswith("\ntests: 8 passed, 0 failed, 1 skipped\n"), output


def test_only_test_runners_count_tests():
    status, output = run("step a quick web 1 '' true; step b quick web 1 '' echo '5 passed, 0 failed'")
    assert status == 0 and output.endswith("\ntests: 0 passed, 0 failed, 0 skipped\n"), output


@pytest.mark.parametrize(
    "step",
    [
        pytest.param("1 '' false", id="fails"),
        pytest.param(f"1 '' sh -c 'echo {PYTEST}; exit 3'", id="crashes after good totals"),
        pytest.param("1 '' echo '1 failed, 2 passed in 1.00s'", id="loses its runner's exit status"),
        pytest.param("0.001 '' sleep 600", id="hangs"),
        pytest.param("1 absent true", id="lacks a tool"),
    ],
)
@pytest.mark.parametrize("lane", ["first", "second", "cpu", "web"])
def test_a_broken_step_fails_the_run_and_later_steps_still_run(step, lane):
    status, output = run(f"step a quick {lane} {step}; step b quick web 1 '' true")
    assert status == 1 and "ok       b\n" in output and output.endswith("\nfailed steps: a\n"), output


def test_the_output_ends_with_the_failure():
    _, output = run("step a quick web 1 '' sh -c 'seq 100; echo FAILED it; exit 1'")
    assert "== why a failed\nFAILED it\n\ntests:" in output


@pytest.mark.parametrize(("tool", "status", "verdict"), [("absent", 0, "skipped"), ("programs", 1, "FAILED")])
def test_the_quick_run_skips_for_a_missing_tool_but_not_for_a_broken_build(tool, status, verdict):
    found, output = run(f"missing_tools=skip; step a quick web 1 {tool} true")
    assert found == status and f" {verdict:8} a\n" in output, output


def test_a_skip_is_shown_with_its_reason():
    status, output = run("step a quick web 1 '' exit 77; step b quick cpu 1 '' echo 'SKIPPED: no engine'")
    assert status == 0 and " skipped  a\n" in output and "skipped: no engine\n" in output, output


def test_each_step_and_test_has_its_wall_and_cpu_time(tmp_path):
    busy = "python3 -c 'import time\nwhile time.process_time() < 0.2: pass'"
    run(f"step a quick web 1 '' ./timed busy {busy}", then=f"cp $FELIX_TIMES {tmp_path}")
    rows = [line.split("\t") for line in (tmp_path / "times.tsv").read_text().splitlines()]
    assert [row[2:] for row in rows] == [["0", "a", "busy"], ["0", "a", ""]]
    assert all(float(row[1]) >= 0.15 for row in rows), rows


def test_the_next_run_can_repeat_only_what_failed(tmp_path):
    steps = """step a quick web 1 '' sh -c './timed good true; ./timed bad false'; step b quick web 1 '' true
        step c quick web 1 '' sh -c './timed bad false; echo 2 failed in 1.00s'"""
    run(steps, then=f"cp $results/failed {tmp_path}")
    steps = "; ".join(f"step {name} quick web 1 '' only all-of-{name}" for name in "abc")
    _, output = run(steps, select=f"select_lines <{tmp_path}/failed")
    assert "== a\nbad\n" in output and "== c\nall-of-c\n" in output and "== b" not in output, output


def test_a_second_checkout_compiles_only_the_files_that_differ(tmp_path):
    build, first, second = (tmp_path / name for name in ("build", "first", "second"))
    contents = {
        build: {"checkout": str(first)},
        first: {"same": "same", "changed": "old", "with-path": "CARGO_MANIFEST_DIR"},
        second: {"same": "same", "changed": "new", "with-path": "CARGO_MANIFEST_DIR", "added": "new"},
    }
    for folder, files in contents.items():
        folder.mkdir()
        for name, text in files.items():
            (folder / name).write_text(text)
            os.utime(folder / name, (1, 1))
    subprocess.run(["bash", "-uc", f"source {HERE}/runner.sh; take_over_build {build}"], cwd=second, check=True)
    assert {file.name for file in second.iterdir() if file.stat().st_mtime > 1} == {"added", "changed", "with-path"}


@pytest.fixture
def shell(tmp_path):
    """Runs a command line in a copy of the runner, which has its own cache and only small steps."""
    copy = tmp_path / "tests"
    (copy / "ci").mkdir(parents=True)
    for file in [HERE.parent / "run", HERE.parent / "python", HERE / "timed", HERE / "changed.py", *HERE.glob("*.sh")]:
        shutil.copy(file, copy / file.relative_to(HERE.parent))
    (copy / "ci/steps.sh").write_text("""
        step good quick first 1 '' echo '1 passed in 1.00s'
        step bad quick first 1 '' test -e mended
        step ctrl-c long first 1 '' sh -c "tests/ci/timed early false; kill $$; sleep 60"
        step programs long first 1 '' printenv FELIX_PROGRAMS""")
    variables = os.environ | {"XDG_CACHE_HOME": str(tmp_path), "CARGO_TARGET_DIR": "", "FELIX_PROGRAMS": ""}
    return lambda line: subprocess.run(["bash", "-c", line], cwd=tmp_path, env=variables, capture_output=True, text=True)


@pytest.mark.parametrize("arguments", ["--full --list", "--failed good", "'' good", "--changed HEAD good", "--changed --quiet"])
def test_no_argument_is_ignored(shell, arguments):
    done = shell(f"tests/run {arguments}")
    assert done.returncode == 2 and f"unrecognized arguments: {arguments.split()[-1]}" in done.stderr, done


def test_a_step_that_is_named_twice_counts_once(shell):
    assert "\ntests: 1 passed," in shell("tests/run good good").stdout


def test_a_failure_is_remembered_until_it_passes(shell):
    assert shell("tests/run bad; tests/run good; tests/run --failed").returncode == 1
    assert "Nothing to run" in shell("touch mended; tests/run bad; tests/run --failed").stdout


def test_a_failure_is_remembered_if_its_step_skips_or_runs_other_tests(tmp_path):
    (tmp_path / "failed").write_text("a\tone\na\ttwo\nb\nremoved\n")
    steps = "step a quick web 1 '' true; step b quick web 1 '' exit 77"
    run(steps, select="select_lines <<<'a\tone\nb'", then=f"keep_results {tmp_path}")
    assert (tmp_path / "failed").read_text() == "a\ttwo\nb\n"


def test_an_interrupted_run_keeps_its_logs_and_its_failures_so_far(shell, tmp_path):
    assert shell("tests/run good bad ctrl-c").returncode == 130
    assert (tmp_path / "felix/last-run/failed").read_text() == "bad\nctrl-c\tearly\n"
    assert (tmp_path / "felix/last-run/bad.log").exists()


def test_the_directory_of_programs_is_relative_to_the_caller(shell, tmp_path):
    done = shell("cd tests; mkdir built; FELIX_PROGRAMS=built ./run programs")
    assert f"\n{tmp_path}/tests/built\n" in done.stdout, done


def test_the_directory_of_programs_must_exist(shell):
    done = shell("FELIX_PROGRAMS=mistyped tests/run programs")
    assert done.returncode == 2 and "FELIX_PROGRAMS" in done.stderr, done


def test_python_says_how_to_install_its_packages(shell):
    done = shell("tests/python -m pytest")
    assert done.returncode == 2 and "tests/run" in done.stderr, done


def test_the_rig_is_found_despite_cdpath(shell, tmp_path):
    done = shell("CDPATH=. PYTHONPATH=; source tests/ci/environment.sh; printenv PYTHONPATH")
    assert done.stdout == f"{tmp_path}/tests\n"
