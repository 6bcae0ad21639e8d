"""Dashboard and alert rules name only metrics that exist, and are what Grafana and Prometheus read."""

import json
import re
import shutil
import subprocess

import pytest
from grafana_foundation_sdk.cog.encoder import JSONEncoder
from grafana_foundation_sdk.cog.plugins import register_default_plugins
from grafana_foundation_sdk.models.dashboard import Dashboard

from deploy.alerts import ALERTS, firing
from rig.processes import ROOT

pytestmark = pytest.mark.quick
needs_promtool = pytest.mark.skipif(not shutil.which("promtool"), reason="promtool is not installed")

COMPOSE = ROOT / "compose.yaml"
GRAFANA = ROOT / "deploy/grafana"
DASHBOARD = GRAFANA / "dashboards/felix.json"
PROMETHEUS = ROOT / "deploy/prometheus/prometheus.yml"
# Metrics that Prometheus makes itself.
OF_PROMETHEUS = {"up"}
# The series of a histogram.
SERIES = ("_bucket", "_sum", "_count")
NAME = re.compile(r"\b(felix_[a-z0-9_]+)\b")


def known():
    """Every metric of docs/reference/configuration.md, whose tables are generated from the code."""
    table = re.compile(r"^\| `(felix_[a-z0-9_]+)` \| (\w+) \|", re.MULTILINE)
    names = set()
    for name, kind in table.findall((ROOT / "docs/reference/configuration.md").read_text()):
        names |= {name + end for end in SERIES} if kind == "histogram" else {name}
    return names


def panels():
    return json.loads(DASHBOARD.read_text())["panels"]


def test_the_dashboard_names_metrics_that_exist():
    expressions = [target["expr"] for panel in panels() for target in panel.get("targets", [])]
    assert len(expressions) > 40
    check(expressions)


def test_the_alert_rules_name_metrics_that_exist():
    expressions = re.findall(r"expr: (.*(?:\n {10}\S.*)*)", ALERTS.read_text())
    assert len(expressions) >= 10
    check(expressions)


def test_every_alert_says_what_to_do():
    for alert in ALERTS.read_text().split("- alert: ")[1:]:
        assert re.search(r'^ +action: ".{20,}"$', alert, re.MULTILINE), alert


def test_the_dashboard_holds_nothing_that_grafanas_own_model_does_not_know():
    register_default_plugins()
    ours = json.loads(DASHBOARD.read_text())
    read = json.loads(JSONEncoder().encode(Dashboard.from_json(ours)))
    assert not unread(ours, read, "dashboard"), unread(ours, read, "dashboard")


def unread(ours, read, place):
    """Where something of ours is missing or other in what was read."""
    if isinstance(ours, dict) and isinstance(read, dict):
        return [found for key in ours for found in unread(ours[key], read.get(key), f"{place}.{key}")]
    if isinstance(ours, list) and isinstance(read, list) and len(ours) == len(read):
        pairs = enumerate(zip(ours, read, strict=True))
        return [found for at, (one, other) in pairs for found in unread(one, other, f"{place}[{at}]")]
    return [] if ours == read else [place]


def test_the_panels_of_the_dashboard_do_not_overlap():
    taken, ids = set(), set()
    for panel in panels():
        place = panel["gridPos"]
        cells = {(place["x"] + x, place["y"] + y) for x in range(place["w"]) for y in range(place["h"])}
        assert place["x"] + place["w"] <= 24, panel["title"]
        assert not taken & cells, panel["title"]
        assert panel["id"] not in ids, panel["title"]
        taken |= cells
        ids.add(panel["id"])


def test_grafana_is_given_its_dashboard_and_where_prometheus_is():
    service = re.search(r"^  grafana:\n((?:    .*\n)+)", COMPOSE.read_text(), re.MULTILINE)[1]
    assert "<<: *closed" in service and 'network_mode: "service:pod"' in service
    mounts = dict(re.findall(r"- \./([\w/]+):([\w/-]+):ro", service))
    assert mounts["deploy/grafana/provisioning"] == "/etc/grafana/provisioning"
    provider = (GRAFANA / "provisioning/dashboards/felix.yml").read_text()
    assert f"path: {mounts['deploy/grafana/dashboards']} }}" in provider
    assert f"PATH: {mounts['deploy/grafana/dashboards']}/{DASHBOARD.name}" in service
    datasource = (GRAFANA / "provisioning/datasources/prometheus.yml").read_text()
    source = dict(re.findall(r"^    (\w+): (.*)$", datasource, re.MULTILINE))
    assert source["type"] == "prometheus"
    listens = re.search(r"--web.listen-address=0.0.0.0:(\d+)", COMPOSE.read_text())[1]
    assert source["url"] == f"http://127.0.0.1:{listens}"
    used = [panel["datasource"] for panel in panels() if panel.get("targets")]
    assert used and all(one == {"type": "prometheus", "uid": source["uid"]} for one in used)


def test_prometheus_scrapes_what_the_programs_are_told_to_listen_on():
    told = set(re.findall(r"FELIX_(\w+)_METRICS_BIND: (127\.0\.0\.1:\d+)", COMPOSE.read_text()))
    told.add(("GATEWAY", "127.0.0.1:" + re.search(r"GATEWAY_LISTEN: 0\.0\.0\.0:(\d+)", COMPOSE.read_text())[1]))
    scraped = re.findall(r"job_name: (\w+)\n(?:.*\n)*?.*targets: (\[.*?\])", PROMETHEUS.read_text())
    assert {(job.upper(), address) for job, targets in scraped for address in json.loads(targets)} == told


@needs_promtool
def test_prometheus_accepts_its_files():
    subprocess.run(["promtool", "check", "config", str(PROMETHEUS)], check=True)


@needs_promtool
def test_each_alert_of_history_fires_on_its_fault_and_none_while_uploads_keep_up():
    healthy = {"history_store_ready": "1x70", "history_waiting_bytes": "1e7x70", "storage_free_bytes": "1e10x70"}
    healthy |= {f"history_shards_{state}": "0x70" for state in ("failing", "damaged", "paused")}
    faults = [
        (None, {}),
        ("NotUploaded", {"history_store_ready": "0x70"}),
        ("NotUploaded", {"history_shards_failing": "1x70"}),
        ("BacklogFillsDisk", {"history_waiting_bytes": "0+1e8x70", "storage_free_bytes": "1e10-1e8x70"}),
        ("Damaged", {"history_shards_damaged": "1x70"}),
        ("StoreLosesObjects", {"history_repaired_objects_total": "0x40 1x30"}),
        ("DeletionPaused", {"history_shards_paused": "1x70"}),
    ]
    for alert, changed in faults:
        found = firing({f"felix_{name}": values for name, values in (healthy | changed).items()})
        assert found - {"DiskFillsUp"} == ({f"History{alert}"} if alert else set())


@needs_promtool
@pytest.mark.parametrize(
    ("alert", "metric", "healthy", "faulty"),
    [
        ("DiskOutOfSpace", "storage_disk_full", 0, 1),
        ("DiskSlow", "storage_flush_latency_seconds", 0.02, 1.5),
        ("ClockOff", "broker_clock_skew_seconds", 0, -1200),
        ("CertificateExpires", "broker_certificate_expiry_timestamp_seconds", 0, 86400),
        ("CertificateExpires", "broker_certificate_expiry_timestamp_seconds", 30 * 86400, 1),
        ("MemoryLow", "broker_memory_bytes", 80, 95),
        ("OpenFilesLow", "broker_open_files", 80, 95),
        ("BrokerImpaired", "cluster_brokers_impaired", 0, 1),
        ("ShardsUnavailable", "cluster_shards_unavailable", 0, 1),
        ("ShardsUnavailable", "broker_shards_unavailable", 0, 1),
    ],
)
def test_an_alert_fires_only_on_its_fault(alert, metric, healthy, faulty):
    usual = {"broker_memory_limit_bytes": 100, "broker_open_files_limit": 100, 'controlplane_ledger_ready{kind="raft"}': 1}
    for value, expected in ((healthy, set()), (faulty, {alert})):
        assert firing({f"felix_{name}": f"{it}x10" for name, it in (usual | {metric: value}).items()}, 10) == expected


def queue_alerts(series):
    """The alerts that fire for a queue whose metrics are zero, apart from `series`."""
    states = {f'jobs{{queue="q",state="{state}"}}': series.get(state, "0x70") for state in ("waiting", "running", "dead")}
    others = {f'{name}{{queue="q"}}': series.get(name, "0x70") for name in ("workers_waiting", "paused", "run_seconds_count")}
    return firing({f"felix_queue_{name}": values for name, values in (states | others).items()})


@needs_promtool
def test_waiting_jobs_raise_an_alert_only_if_the_queue_has_no_worker_and_is_not_paused():
    assert queue_alerts({}) == set()
    assert queue_alerts({"waiting": "3x70"}) == {"QueueHasNoWorker"}
    for excuse in ({"running": "1x70"}, {"workers_waiting": "1x70"}, {"run_seconds_count": "0+1x70"}, {"paused": "1x70"}):
        assert queue_alerts({"waiting": "3x70"} | excuse) == set(), excuse


@needs_promtool
def test_new_dead_letters_raise_an_alert_and_old_ones_do_not_even_after_a_failover():
    for new in ("0x60 1x10", "7x60 8x10", "_x60 1x10"):
        assert queue_alerts({"dead": new}) == {"QueueNewDeadLetters"}, new
    for old in ("7x70", "0x20 7x50", "7x48 stale _x2 7x20", "7x60 2x10"):
        assert queue_alerts({"dead": old}) == set(), old


def check(expressions):
    names = known()
    assert len(names) > 80
    for expression in expressions:
        found = set(NAME.findall(expression))
        assert found or any(name in expression for name in OF_PROMETHEUS), expression
        assert found <= names, f"{sorted(found - names)} in {expression}"
