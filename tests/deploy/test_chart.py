"""Renders and lints the Helm chart, without a cluster. It needs helm."""

import json
import os
import subprocess

from rig.processes import ROOT

CHART = ROOT / "deploy/helm/felix"
EVERYTHING = {
    "replicas": 4,
    "zones": True,
    "sharedNames": ["felix.example"],
    "external": {"domain": "felix.example", "sourceRanges": ["10.0.0.0/8"], "annotations": {"a": "b"}},
    "console": {"enabled": True, "issuer": "https://a.example", "clientId": "c", "publicUrl": "https://b.example"},
    "backup": {"enabled": True, "url": "s3://backups/felix/", "envSecretName": "s3", "unencrypted": True},
    "history": {"envSecretName": "history-store", "keySecretName": "history-keys"},
    "serviceMonitor": {"enabled": True, "labels": {"release": "prometheus"}},
}


def helm(values, *words):
    command = ["helm", "--kubeconfig", os.devnull, *words, CHART, "--values", "-"]
    return subprocess.run(command, input=json.dumps(values), capture_output=True, text=True)


def render(values):
    done = helm(values, "template", "felix")
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_it_passes_the_linter_and_renders_the_same_every_time():
    for values in ({}, EVERYTHING):
        linted = helm(values, "lint", "--strict")
        assert linted.returncode == 0, linted.stdout
        assert render(values) == render(values)


def test_extras_are_off_by_default():
    plain, full = render({}), render(EVERYTHING)
    kinds = ("CronJob", "ServiceMonitor", "ClusterRole", "LoadBalancer")
    for extra in (*kinds, "GATEWAY_", "8080", "history-store", "FELIX_HISTORY_KEY_FILE"):
        assert extra not in plain
        assert extra in full
    assert full.count("type: LoadBalancer") == 4
    assert '"s3://backups/felix/$(POD_NAME)"' in full


def test_backups_can_be_encrypted_and_limited_in_number():
    job = render({"backup": EVERYTHING["backup"] | {"keep": 7, "keySecretName": "backup-keys"}})
    for words in ('- "s3://backups/felix"\n', "--keep=7", "--key-file=/run/felix/backup/keys", '"backup-keys"'):
        assert words in job


def test_backups_to_a_bucket_need_keys_unless_the_operator_says_otherwise():
    refused = helm({"backup": {"enabled": True, "url": "s3://backups/felix"}}, "template", "felix")
    assert refused.returncode != 0 and "backup.keySecretName" in refused.stderr
    assert "- --unencrypted" in render({"backup": EVERYTHING["backup"]})


def test_a_scheduled_backup_is_ended_before_the_next_days_begins():
    assert "activeDeadlineSeconds: 82800" in render({"backup": EVERYTHING["backup"]})
    assert "TimeoutStartSec=23h" in (ROOT / "deploy/packages/systemd/felix-backup.service").read_text()


def test_an_incremental_backup_always_goes_to_the_same_location():
    job = render({"backup": EVERYTHING["backup"] | {"incremental": True}})
    assert '- "s3://backups/felix"\n' in job and "- --incremental" in job


def test_numbers_keep_their_digits():
    env = {"A": 134217728, "B": 2**53 - 1, "C": 0.25, "D": 0, "E": False, "F": str(2**64)}
    rendered = render({"env": env, "image": {"tag": 20260101}})
    for name, value in env.items():
        assert f'name: "{name}", value: "{str(value).lower()}"' in rendered
    assert "felix:20260101" in rendered


def test_a_variable_of_the_user_replaces_that_of_the_chart():
    rendered = render({"metrics": True, "env": {"FELIX_BROKER_METRICS_BIND": "[::]:8080"}})
    assert rendered.count("FELIX_BROKER_METRICS_BIND") == 1
    assert "[::]:8080" in rendered


def test_bad_values_are_refused_by_name():
    for values, words in (
        ({"replica": 3}, "replica"),
        ({"replicas": "many"}, "replicas"),
        ({"env": {"A": 2**53 + 1}}, "put it in quotes"),
        ({"sharedNames": ["https://felix.example"]}, "sharedNames"),
        ({"sharedNames": ["felix.example:5000"]}, "sharedNames"),
        ({"storage": {"size": 50}}, "storage/size"),
        ({"console": {"publicUrl": "https://felix.example/console/"}}, "console/publicUrl"),
        ({"env": {"A": ["b"]}}, "env/A"),
        ({"backup": {"enabled": True}}, "backup.url"),
        ({"backup": {"enabled": True, "url": "/backup"}}, "backup/url"),
        ({"console": {"enabled": True}}, "console.issuer"),
    ):
        done = helm(values, "template", "felix")
        assert done.returncode and words in done.stderr, (values, done.stderr)
