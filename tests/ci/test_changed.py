"""`tests/run --changed` selects what a changed file can affect, and little else."""

import subprocess

import pytest

from ci import changed

pytestmark = pytest.mark.quick


@pytest.fixture(scope="module")
def affected_by():
    checkout = changed.Checkout()
    return lambda file: set(checkout.affected_by(file))


def test_a_change_to_the_journal_runs_the_crates_above_it_and_every_test_of_a_server(affected_by):
    found = affected_by("broker/core/journal/src/lib.rs")
    assert {"rust\tpackage(=felix-broker)", "sim-crashes", "kills", "python", "our-package", "browsers"} <= found
    assert "rust\tpackage(=felix-model)" not in found


def test_a_rust_test_runs_only_its_own_crate(affected_by):
    found = affected_by("broker/core/journal/tests/main.rs")
    assert found == {"tidy", "format", "clippy", "rust\tpackage(=felix-journal)"}


def test_a_change_to_pipelines_runs_their_tests_and_not_those_of_the_gateway(affected_by):
    found = affected_by("clients/pipeline/src/lib.rs")
    assert "python\tadapters/pipeline/test_native.py" in found
    assert not any(line == "python" or "gateway" in line for line in found)


def test_a_python_module_runs_the_tests_that_import_it(affected_by):
    found = affected_by("tests/compat/interfaces.py")
    assert found == {"tidy", "linters", "python\tcompat/test_interfaces.py"}


def test_a_fixture_runs_the_tests_that_never_import_it(affected_by):
    assert "python\tcluster/test_damage.py" in affected_by("tests/rig/fixtures.py")


def test_a_guide_runs_the_tests_that_follow_it(affected_by):
    found = affected_by("docs/guides/install.md")
    assert {"python\tci/docs/test_guides.py", "python\tdeploy/test_first_day.py"} <= found


@pytest.mark.parametrize("file", ["docs/glossary.md", "clients/python/felix/_jobs.py", "clients/node/lib/jobs.ts"])
def test_a_page_or_a_package_builds_the_site(affected_by, file):
    assert "site" in affected_by(file)


@pytest.mark.parametrize("file", ["Cargo.lock", "tests/ci/steps.sh", "a-new-folder/file"])
def test_a_file_that_no_rule_knows_runs_everything(affected_by, file):
    assert "everything" in affected_by(file)


def test_the_rules_name_every_step_of_ci_and_no_other(affected_by):
    listed = subprocess.check_output([changed.ROOT / "tests/run", "--list"], text=True).splitlines()
    steps = {name for name, suite in map(str.split, listed) if suite in ("quick", "full")}
    files = ["broker/base/model/Cargo.toml", "gateway/console/index.html", "tests/sim/model/run", "tests/ci/site/build"]
    assert {line.partition("\t")[0] for file in files for line in affected_by(file)} == steps


@pytest.mark.parametrize(
    ("name", "content"), [("test_syntax.py", b"def x(:"), ("test_latin.py", b"#\xe9"), ("test_é.py", b""), ("my_test.py", b"")]
)
def test_any_new_test_file_is_left_for_pytest_to_judge(tmp_path, monkeypatch, name, content):
    # A hook of git passes variables that name the real repository.
    for variable in changed.output("git", "rev-parse", "--local-env-vars").split():
        monkeypatch.delenv(variable, raising=False)
    monkeypatch.setattr(changed, "ROOT", tmp_path)
    (tmp_path / "Cargo.toml").write_text("[workspace]")
    changed.output("git", "init", "--quiet")
    changed.output("git", "add", "Cargo.toml")
    (tmp_path / "tests").mkdir()
    (tmp_path / "tests" / name).write_bytes(content)
    [file] = changed.changed_files(changed.output("git", "write-tree").strip())
    assert set(changed.Checkout().affected_by(file)) == {"tidy", "linters", f"python\t{name}"}
