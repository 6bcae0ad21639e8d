"""Renders and lints the Helm chart, without a cluster. It needs helm: python3 tests/operations/chart.py"""

import json
import os
import subprocess
import unittest
from pathlib import Path

CHART = Path(__file__).resolve().parents[2] / "deploy/helm/felix"
EVERYTHING = {
    "replicas": 4,
    "zones": True,
    "sharedNames": ["felix.example"],
    "external": {"domain": "felix.example", "sourceRanges": ["10.0.0.0/8"], "annotations": {"a": "b"}},
    "console": {"enabled": True, "issuer": "https://a.example", "clientId": "c", "publicUrl": "https://b.example"},
    "backup": {"enabled": True, "url": "s3://backups/felix/", "envSecretName": "s3"},
    "history": {"envSecretName": "history-store", "keySecretName": "history-keys"},
    "serviceMonitor": {"enabled": True, "labels": {"release": "prometheus"}},
}


def helm(values, *words):
    command = ["helm", "--kubeconfig", os.devnull, *words, CHART, "--values", "-"]
    return subprocess.run(command, input=json.dumps(values), capture_output=True, text=True)


class Chart(unittest.TestCase):
    def render(self, values):
        done = helm(values, "template", "felix")
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout

    def test_it_passes_the_linter_and_renders_the_same_every_time(self):
        for values in ({}, EVERYTHING):
            linted = helm(values, "lint", "--strict")
            self.assertEqual(linted.returncode, 0, linted.stdout)
            self.assertEqual(self.render(values), self.render(values))

    def test_extras_are_off_by_default(self):
        plain, full = self.render({}), self.render(EVERYTHING)
        for extra in ("CronJob", "ServiceMonitor", "ClusterRole", "LoadBalancer", "GATEWAY_", "8080", "history-store", "FELIX_HISTORY_KEY_FILE"):
            self.assertNotIn(extra, plain)
            self.assertIn(extra, full)
        self.assertEqual(full.count("type: LoadBalancer"), 4)
        self.assertIn('"s3://backups/felix/$(POD_NAME)"', full)

    def test_backups_can_be_encrypted_and_limited_in_number(self):
        job = self.render({"backup": EVERYTHING["backup"] | {"keep": 7, "keySecretName": "backup-keys"}})
        for words in ('- "s3://backups/felix"\n', "--keep=7", "--key-file=/run/felix/backup/keys", '"backup-keys"'):
            self.assertIn(words, job)

    def test_numbers_keep_their_digits(self):
        env = {"A": 134217728, "B": 2**53 - 1, "C": 0.25, "D": 0, "E": False, "F": str(2**64)}
        rendered = self.render({"env": env, "image": {"tag": 20260101}})
        for name, value in env.items():
            self.assertIn(f'name: "{name}", value: "{str(value).lower()}"', rendered)
        self.assertIn("felix:20260101", rendered)

    def test_a_variable_of_the_user_replaces_that_of_the_chart(self):
        rendered = self.render({"metrics": True, "env": {"FELIX_BROKER_METRICS_BIND": "[::]:8080"}})
        self.assertEqual(rendered.count("FELIX_BROKER_METRICS_BIND"), 1)
        self.assertIn("[::]:8080", rendered)

    def test_bad_values_are_refused_by_name(self):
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
            self.assertTrue(done.returncode and words in done.stderr, (values, done.stderr))


if __name__ == "__main__":
    unittest.main()
