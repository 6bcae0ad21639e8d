"""Builds and starts compose.yaml as a newcomer does, and follows docs/guides/compose.md.

It also checks the metrics, and that containers cannot be root, write to their images or read the secrets of others.
Tests fetch no image, so Grafana is left out unless FELIX_GRAFANA_ARCHIVE names an archive made by `docker save`.
"""

import contextlib
import json
import os
import subprocess
import time

import pytest

from adapters.gateway.browser import Closed
from deploy.compose import engine, images
from deploy.compose.engine import docker, inspect
from deploy.compose.people import join, let_in, start_provider
from deploy.compose.stack import GRAFANA, SERVICES, Stack, privately
from rig.cluster import STRETCHED
from rig.processes import PROGRAMS, ROOT
from rig.waiting import Pending, nothing, until

# The first test may have to fetch a Debian.
pytestmark = pytest.mark.timeout(1500)

# A board's stream of edits, and what is drawn there.
BOARD, LINE = "board-plans-edits", "bGluZQ=="
NOBODY = 65532
# The service whose image is its maker's.
FOREIGN = "grafana"
# Volumes with secrets, and who may see them. The rest belongs to one service each.
SECRETS = {
    "secrets": {"pod", "controlplane", "install", "content"},
    "database-password": {"pod", "postgres"},
    "install": {"install", "content"},
    "broker-credentials": {"install", "broker"},
    "broker-2-credentials": {"install", "broker-2"},
    "broker-3-credentials": {"install", "broker-3"},
    "kafka-credentials": {"install", "kafka"},
    "client-credentials": {"install"},
}
# A line of a file that is shorter than this is no secret.
SECRET_LENGTH = 24

JOBS = {"controlplane", "broker", "kafka", "gateway"}
# The number of programs that Prometheus scrapes.
SCRAPED = 6
DASHBOARD = ROOT / "deploy/grafana/dashboards/felix.json"


@pytest.fixture(scope="module")
def project():
    """An engine with the images that compose.yaml builds on."""
    with engine.place() as directory:
        archive = images.base_archive(directory)
        with engine.start(directory) as (environment, root):
            base = images.base(environment, archive)
            settings = {"FELIX_BASE_IMAGE": base, "FELIX_RUST_IMAGE": images.ready_made(environment, base, PROGRAMS)}
            settings |= {"FELIX_OIDC_ALLOW_PRIVATE": "true", "FELIX_OIDC_ALLOW_HTTP": "true"}
            settings |= {"FELIX_FAILURE_TIMEOUT_MS": str(STRETCHED)}
            stack = Stack(environment, root, directory, settings)
            stack.with_grafana = images.grafana(environment, GRAFANA)
            try:
                yield stack
            finally:
                stack.forget()


@pytest.fixture
def stack(project, request):
    """The running services. They start anew only after a test has failed or has thrown them away."""
    failures = request.session.testsfailed
    with contextlib.ExitStack() as after_failure:
        after_failure.callback(throw_away, project)
        if not project.provider:
            start(project)
        yield project
        if request.session.testsfailed == failures:
            after_failure.pop_all()


def throw_away(stack):
    print(stack.run("logs", "--no-color", "--tail", "15"))
    stack.run("down", "--volumes", "--timeout", "5")
    stack.forget()


def start(stack):
    """Everything, and what the guide says to do for programs of this machine and for people."""
    stack.up()
    for name, file in (("felix-ca.pem", "trust/ca.pem"), ("felixctl.key", "client/felixctl.key")):
        text = stack.run("run", "--rm", "-T", "--entrypoint", "cat", "felixctl", f"/etc/felix/{file}")
        privately(stack.directory / name, text)
    let_in(stack)


def test_how_to_connect_is_printed_at_the_end(stack):
    said = stack.run("logs", "--no-color", "settings")
    assert "Felix is ready" in said and "127.0.0.1:9092" in said and "http://127.0.0.1:8787" in said, said


def test_a_subscriber_prints_what_is_published(stack):
    with stack.following("sub", "orders") as saw:

        def is_printed():
            stack.felixctl("pub", "orders", "hello")
            return saw("hello", 3)

        # A subscriber that was not there yet sees the next one.
        until(is_printed, "the subscriber to print")


def test_a_stream_is_read_again_from_the_start(stack):
    before, added = everything(stack), [f"again-{number}" for number in range(10)]
    for value in added:
        stack.installed("pub", "orders", value)
    replayed = stack.felixctl("sub", "orders", "--from", "earliest", "--count", "10")
    assert replayed.splitlines() == (before + added)[:10]


def test_a_watch_prints_what_is_put(stack):
    with stack.following("cache", "watch", "config") as saw:

        def is_printed():
            stack.felixctl("cache", "put", "config", "theme", "dark")
            return saw("dark", 3)

        until(is_printed, "the watch to print")


def test_a_counter_counts(stack):
    first = stack.felixctl("counter", "add", "stats", "page-views", "1")
    second = stack.felixctl("counter", "add", "stats", "page-views", "1")
    assert ("1" in first, "2" in second) == (True, True), (first, second)


def test_kafka_clients_read_and_write_the_same_log(stack):
    stack.installed("pub", "orders", "native")
    kcat(stack, "-P", "-t", "orders", "-K", ":", given="key:from kafka")
    assert "orders" in kcat(stack, "-L")
    values = in_kafka(stack)
    assert values[-2:] == ["native", "from kafka"], values
    assert values == everything(stack), values


def kcat(stack, *arguments, given=""):
    token = stack.installed("token", "show").strip()
    settings = ["security.protocol=SASL_PLAINTEXT", "sasl.mechanisms=PLAIN", "sasl.username=dev"]
    settings.append(f"sasl.password={token}")
    command = ["kcat", "-b", f"127.0.0.1:{stack.ports['KAFKA']}", "-m", "30"]
    command += [part for setting in settings for part in ("-X", setting)]
    done = subprocess.run(
        [*command, *arguments], env=stack.environment, input=given, capture_output=True, text=True, timeout=90
    )
    assert done.returncode == 0, (arguments, done.stderr)
    return done.stdout


def everything(stack, stream="orders"):
    """The payloads of all records that a stream holds."""
    return stack.installed("read", stream, "--from", "earliest", "-f", "%v\\n").splitlines()


def test_browsers_share_a_board_through_the_gateway(stack):
    assert "<html" in stack.get("GATEWAY", "/").lower()
    with join(stack, "ann") as ann, join(stack, "bob") as bob:
        before = everything(stack, BOARD)
        bob.say("subscribe", stream="edits", **{"from": "live"})
        bob.expect("subscribed", stream="edits")
        ann.say("publish", stream="edits", payload=LINE, ack=True, id=1)
        ann.expect("ack", id=1)
        assert bob.expect("event", stream="edits")["payload"] == LINE
    assert everything(stack, BOARD) == [*before, "line"]


def test_the_ledger_is_in_postgresql(stack):
    before = ledger(stack)
    stack.installed("stream", "create", "ledger-check")
    assert before > 0 and ledger(stack) > before, (before, ledger(stack))


def ledger(stack):
    query = "select count(*) from felix_ledger_record"
    shell = f'PGPASSWORD=$(cat "$POSTGRES_PASSWORD_FILE") psql --host 127.0.0.1 felix felix -Atc "{query}"'
    return int(stack.run("exec", "-T", "postgres", "bash", "-c", shell))


def test_prometheus_reaches_every_program(stack):
    def up():
        return {one["metric"]["job"]: one["value"][1] for one in stack.prometheus("query", query="up")["result"]}

    until(lambda: (now := up()) == dict.fromkeys(JOBS, "1") or Pending(now), "every job to be up")


def test_the_alert_rules_are_evaluated_without_an_error(stack):
    def rules():
        return [rule for group in stack.prometheus("rules")["groups"] for rule in group["rules"]]

    until(lambda: nothing([rule["name"] for rule in rules() if rule["health"] == "unknown"]), "the rules' evaluation")
    assert len(rules()) >= 10
    wrong = [(rule["name"], rule.get("lastError")) for rule in rules() if rule["health"] != "ok"]
    assert not wrong, wrong

    def firing():
        return [rule["name"] for rule in rules() if rule["state"] == "firing"]

    # Whatever was not up yet when Prometheus came up is forgiven once it is.
    until(lambda: nothing(firing()), "the alerts to end")


def queries():
    """The title and the queries of each panel."""
    panels = json.loads(DASHBOARD.read_text())["panels"]
    return {panel["title"]: [target["expr"] for target in panel["targets"]] for panel in panels if panel.get("targets")}


def asked(stack, query):
    """What Grafana asks for a panel of the last minutes; the points of each series."""
    now = time.time()
    query = query.replace("$__rate_interval", "20s")
    return stack.prometheus("query_range", query=query, start=now - 300, end=now, step=5)["result"]


def test_every_query_of_the_dashboard_is_answered_with_points(stack):
    def use_everything():
        stack.installed("cache", "put", "config", "shown", "yes")
        stack.installed("pub", "orders", "counted")
        stack.installed("queue", "add", "emails", "waiting")
        in_kafka(stack)
        drawn(stack)

    def without_points():
        # This stack keeps its ledger in PostgreSQL, so it has no raft metrics.
        wanted = [query for panel in queries().values() for query in panel if "felix_meta_raft_" not in query]
        return [query for query in wanted if not asked(stack, query)]

    stack.installed("queue", "create", "emails")
    use_everything()
    until(lambda: nothing(without_points()), "points for every query")

    def highest():
        return {
            panel: max(float(value) for series in asked(stack, queries()[panel][0]) for _, value in series["values"])
            for panel in ("Programs up", "Records a second", "Catalogue revision", "Kafka requests a second")
        }

    # A rate counts only what happens between two scrapes.
    use_everything()
    until(lambda: nothing([panel for panel, value in highest().items() if not value]), "every panel to count")
    until(lambda: highest()["Programs up"] == SCRAPED, f"{SCRAPED} programs to be up")


@pytest.mark.skipif(not os.environ.get("FELIX_GRAFANA_ARCHIVE"), reason="FELIX_GRAFANA_ARCHIVE names no image")
def test_grafana_shows_the_dashboard(stack):
    shown = json.loads(stack.get("GRAFANA", "/api/dashboards/uid/felix"))
    assert shown["meta"]["provisioned"] and shown["dashboard"]["panels"] == json.loads(DASHBOARD.read_text())["panels"]
    proxied = stack.get("GRAFANA", "/api/datasources/proxy/uid/felix/api/v1/query", query="sum(up)")
    assert json.loads(proxied)["data"]["result"][0]["value"][1] == str(SCRAPED), proxied


def test_every_process_is_an_ordinary_user_without_a_right_beyond(stack):
    for service, container in stack.containers().items():
        host = container["HostConfig"]
        assert (host["Privileged"], host["CapAdd"], host["CapDrop"]) == (False, None, ["ALL"]), (service, host)
        if not container["State"]["Running"]:
            continue
        processes = docker(stack.environment, "top", container["Id"], "-eo", "pid").split()[1:]
        assert processes
        for process in processes:
            # One that ended meanwhile has no file any more: a health check.
            if status := status_of(stack.process(process)):
                assert int(status["Uid"].split()[1]) == (472 if service == FOREIGN else NOBODY), (service, status)
                assert [int(status[kind], 16) for kind in ("CapPrm", "CapEff", "CapBnd", "CapAmb")] == [0] * 4, service
                assert status["NoNewPrivs"] == "1", service


def status_of(process):
    try:
        lines = (process / "status").read_text().splitlines()
    except (FileNotFoundError, ProcessLookupError):
        return None
    return {name: value.strip() for name, _, value in (line.partition(":") for line in lines)}


def test_no_container_can_write_to_its_image(stack):
    for service, container in stack.containers().items():
        assert container["HostConfig"]["ReadonlyRootfs"], service
        if container["State"]["Running"]:
            shell = "touch /usr/bin/x /etc/x /x"
            done = subprocess.run(
                ["docker", "exec", container["Id"], "sh", "-c", shell],
                env=stack.environment, capture_output=True, text=True,
            )
            assert done.returncode != 0 and done.stderr.count("Read-only file system") == 3, (service, done.stderr)


def test_every_published_port_is_of_this_machine_alone(stack):
    bound = [
        one["HostIp"]
        for container in stack.containers().values()
        for ports in (container["HostConfig"]["PortBindings"] or {}).values()
        for one in ports
    ]
    assert len(bound) == len(stack.ports) and set(bound) == {"127.0.0.1"}, bound


def test_a_secret_is_in_the_volumes_of_those_who_need_it_and_nowhere_else(stack):
    secrets = {volume: lines_of(stack, volume) for volume in SECRETS}
    assert all(secrets.values()), {volume: len(found) for volume, found in secrets.items()}
    everything = set.union(*secrets.values())
    for service, container in stack.containers().items():
        shown = json.dumps(container) + json.dumps(inspect(stack.environment, container["Image"]))
        shown += docker(stack.environment, "logs", container["Id"])
        assert not [secret for secret in everything if secret in shown], service
        volumes = [mount["Name"] for mount in container["Mounts"] if mount["Type"] == "volume"]
        mounted = {name.removeprefix(f"{stack.project}_") for name in volumes}
        assert not {volume for volume in mounted & set(SECRETS) if service not in SECRETS[volume]}, (service, mounted)


def lines_of(stack, volume):
    """What is secret in the files of a volume."""
    (volume,) = inspect(stack.environment, f"{stack.project}_{volume}")
    files = [file for file in (stack.root / volume["Mountpoint"].lstrip("/")).rglob("*") if file.is_file()]
    assert all(file.stat().st_mode & 0o077 == 0 for file in files), files
    texts = [file.read_text() for file in files if file.name not in ("ca.pem", "server.pem")]
    lines = {line.strip() for text in texts for line in text.splitlines() if not line.startswith("-----")}
    # The password is in the address of the database, too.
    lines |= {line.split("@")[0].rsplit(":", 1)[-1] for line in lines if line.startswith("postgres://")}
    return {line for line in lines if len(line) >= SECRET_LENGTH}


def test_nothing_is_lost_when_each_service_restarts(stack):
    for service in SERVICES[1:]:
        before = stack.containers()[service]["State"]["Pid"]
        stack.installed("pub", "orders", f"before {service}")
        stack.run("restart", service)
        stack.wait_for(service, pid_before=before)
        works(stack, f"after {service}")
    values = everything(stack)
    for service in SERVICES[1:]:
        wanted = [f"before {service}", f"after {service}"]
        assert [value for value in values if value in wanted] == wanted, values
    assert in_kafka(stack) == values


def works(stack, text):
    """Waits until every protocol and the catalogue work. A service that was cut off must reconnect by itself."""
    stream = text.replace(" ", "-")
    ways = {
        "a publish": lambda: text in everything(stack) or stack.installed("pub", "orders", text),
        "the catalogue": lambda: told(stack, "stream", "info", stream) or stack.installed("stream", "create", stream),
        "Kafka": lambda: in_kafka(stack)[-1] == text,
        "a browser": lambda: drawn(stack),
    }
    for name, way in ways.items():
        until(lambda way=way: tried(way), f"{name} to work {text}")


def tried(way):
    """Whether it can be done now."""
    try:
        return way() is not False
    except (AssertionError, OSError, Closed, subprocess.TimeoutExpired):
        return False


def told(stack, *arguments):
    with contextlib.suppress(AssertionError):
        return stack.installed(*arguments)
    return None


def in_kafka(stack):
    return kcat(stack, "-C", "-t", "orders", "-e", "-q", "-o", "beginning").splitlines()


def drawn(stack):
    """Somebody joins the board and draws a line that is acknowledged."""
    with join(stack, "ann") as ann:
        ann.say("publish", stream="edits", payload=LINE, ack=True, id=1)
        ann.expect("ack", id=1)


def test_everything_works_while_the_leader_is_dead(stack):
    drawn(stack)
    before = everything(stack)
    (shard,) = json.loads(stack.installed("shard", "ls", "orders", "--json"))["items"]
    assert json.loads(stack.installed("stream", "info", BOARD, "--json"))["replication_factor"] == 3
    stack.run("kill", shard["leader"])
    works(stack, "without a broker")
    assert stack.felixctl("read", "orders").splitlines() == [*before, "without a broker"]
    assert not stack.containers()[shard["leader"]]["State"]["Running"]
    stack.run("start", shard["leader"])
    stack.wait_for(shard["leader"])


def test_stop_and_up_restart_everything(stack):
    stack.installed("pub", "orders", "before the stop")
    before = everything(stack)
    stack.run("stop")
    stack.up()
    start_provider(stack)
    assert everything(stack) == before
    assert in_kafka(stack) == before


def test_down_keeps_the_data_while_ports_move_and_down_with_v_throws_everything_away(stack):
    stack.installed("pub", "orders", "before down")
    stack.installed("cache", "put", "config", "font", "serif")
    stack.installed("counter", "add", "stats", "visits", "2")
    drawn(stack)
    before, drawn_before = everything(stack), everything(stack, BOARD)
    stack.run("down")
    stack.move(BROKER=15000, KAFKA=19092, CONTROLPLANE=18443)
    stack.up()
    assert "127.0.0.1:19092" in stack.run("logs", "--no-color", "settings")
    assert everything(stack) == before
    assert in_kafka(stack) == before
    assert "serif" in stack.installed("cache", "get", "config", "font")
    assert "3" in stack.felixctl("counter", "add", "stats", "visits", "1")
    assert everything(stack, BOARD) == drawn_before

    stack.run("down", "--volumes")
    stack.forget()
    label = f"label=com.docker.compose.project={stack.project}"
    left = subprocess.run(
        ["docker", "volume", "ls", "--quiet", "--filter", label], env=stack.environment, capture_output=True, text=True
    )
    assert (left.stdout, stack.ids()) == ("", [])
