"""No program prints a secret that was given in place of its file's name."""

import subprocess

import pytest

from rig.processes import PROGRAMS
from rig.waiting import PATIENCE

KEY = "0123456789abcdef" * 4


@pytest.mark.parametrize(
    ("line", "variable"),
    [
        (f"felixctl backup verify backup --key-file {KEY}", None),
        (f"felixctl context add one --token-file {KEY}", None),
        (f"felixctl context add one --client-key-file -----BEGIN{KEY}", None),
        ("felixctl backup verify backup", "FELIX_BACKUP_KEY_FILE"),
        ("felix-backup verify backup", "FELIX_BACKUP_KEY_FILE"),
        ("felix-broker --print-config", "FELIX_HISTORY_KEY_FILE"),
        ("felix-controlplane --print-config", "FELIX_BOOTSTRAP_TOKEN_FILE"),
        ("felix-gateway --print-config", "GATEWAY_OIDC_CLIENT_SECRET_FILE"),
        ("felix-kafka --print-config", "FELIX_KAFKA_NODE_TOKEN_FILE"),
    ],
)
def test_a_secret_in_place_of_a_file_is_refused_and_not_printed(tmp_path, line, variable):
    (tmp_path / "backup").mkdir()
    done = attempt(tmp_path, line, variable)
    assert KEY not in done.stdout + done.stderr
    assert done.returncode != 0 and "name is needed" in done.stderr, done


def test_help_does_not_print_the_key_files_variable(tmp_path):
    done = attempt(tmp_path, "felixctl backup --help", "FELIX_BACKUP_KEY_FILE")
    assert "--key-file" in done.stdout and KEY not in done.stdout


def test_forget_key_refuses_the_key_itself(shared_single):
    refused = shared_single.attempt("history", "forget-key", KEY, "--yes", timeout="60s")
    assert refused.returncode == 2 and KEY not in refused.stdout + refused.stderr


def attempt(home, line, variable):
    program, *arguments = line.split()
    env = {"HOME": home} | ({variable: KEY} if variable else {})
    command = [PROGRAMS / program, *arguments]
    return subprocess.run(command, cwd=home, env=env, capture_output=True, text=True, timeout=PATIENCE, check=False)
