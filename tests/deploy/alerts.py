"""Evaluates the shipped alert rules with promtool."""

import json
import re
import subprocess
import tempfile

from rig.processes import ROOT

ALERTS = ROOT / "deploy/prometheus/alerts.yml"


def firing(series, minutes=65):
    """The alerts that fire after this time. `series` has each metric's values for each minute, as promtool writes them."""
    # promtool prints a result only if it differs from the expected one, so nothing is expected.
    query = {"expr": 'count by (alertname) (ALERTS{alertstate="firing"})', "eval_time": f"{minutes}m"}
    inputs = [{"series": name, "values": values} for name, values in series.items()]
    test = {"interval": "1m", "input_series": inputs, "promql_expr_test": [query]}
    with tempfile.NamedTemporaryFile("w") as file:
        print(json.dumps({"rule_files": [str(ALERTS)], "tests": [test]}), file=file, flush=True)
        done = subprocess.run(["promtool", "test", "rules", file.name], capture_output=True, text=True)
    names = set(re.findall(r'alertname="Felix(\w+)"', done.stdout + done.stderr))
    assert bool(names) == bool(done.returncode), done
    return names


def firing_on(hosts):
    """The alerts that would fire if the hosts' metrics stayed as they are for ten minutes."""
    series, rules = {}, ALERTS.read_text()
    for host in hosts:
        for port in (8080, 8081) if (host.dir / "admin.key").exists() else (8080,):
            page = host.run(f"curl --fail --silent http://127.0.0.1:{port}/metrics")
            for name, labels, value in re.findall(r"^(felix_\w+)(?:{(.*)})? (\S+)$", page, re.MULTILINE):
                if name in rules:
                    series[f'{name}{{instance="{host.name}:{port}",{labels}}}'] = f"{value}+0x10"
    return firing(series, minutes=10)
