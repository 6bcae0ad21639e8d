"""Checks who may do what in a cluster of hosts, and how its names, ports and certificates change."""

import json
import re
import shlex
import signal
import subprocess

import pytest

from deploy.checks import JOIN, SYSTEM, account, check_that_a_tenant_reaches_nothing_outside, rotate, statuses, traffic
from rig import faketime
from rig.cluster import USUAL
from rig.hosts import shell
from rig.processes import ROOT
from rig.waiting import until

VIEW = {"broker", "viewer", "operator", "backup", "admin"}
SHARD = {"resource": "stream:default/default/orders", "shard": 0}
REPORT = {"public_key": [4] * 65, "saved": 0, "served": 0, "renew": False}
# Path, body, and who gets in. None stands for everybody.
UPLOAD = "resource=stream:a/b/c&incarnation=1&shard=0&source=stream:a/b/c&source_incarnation=1&bytes=2"
HOST_ROUTES = [
    ("/v1/ca", None, None),
    ("/v1/join", JOIN, set()),
    ("/v1/challenge", "two", None),
    ("/v1/sign-in", {"name": "two", "member": "10.0.0.1", "process": "", "signature": []}, set()),
    ("/v1/key-holder", {"process": "", "from": "10.0.0.2"}, set()),
    ("/v1/key-claim", {"process": "", "signature": []}, set()),
    ("/v1/self-check", None, None),
    ("/v1/report", REPORT, {"broker"}),
    ("/v1/status", None, VIEW),
    ("/v1/invitations", {"ttl_seconds": 1, "role": "broker"}, {"operator", "admin"}),
    ("/v1/invitations", {"ttl_seconds": 1, "role": "member"}, {"admin"}),
    ("/v1/certificates", None, VIEW),
    ("/v1/certificates", {"change": "cancel_rotation"}, {"admin"}),
    ("/v1/authority-key", "", {"admin"}),
    ("/v1/backup/step", {"backup": 1, "step": "release"}, {"backup", "admin"}),
    ("/v1/backup/shard", SHARD, {"backup", "admin"}),
    ("/v1/backup/ledger", {}, {"backup", "admin"}),
    *((f"/v1/backup/upload{part}?{UPLOAD}", {}, {"admin"}) for part in ("", "-history", "-groups")),
]
# A pod's probes, and what they answer before it has joined.
PROBES = {"/live": 200, "/ready": 503}

# The routes of the gateway inside a host. Those of the console's API need a token.
GROUP_ROUTES = ["/members", "/plan", "/policy", "/seek", "/settings", "/pause", "/jobs", "/jobs/retry", "/jobs/cancel"]
GROUP_ROUTES += ["/jobs/counts"]
GROUP_ROUTES += [f"/letters{rest}" for rest in ("", "/{offset}", "/search", "/redrive", "/discard")]
STREAM_PARTS = ["", "/records", "/records/{offset}", "/scheduled", "/search", "/tail", "/transactions"]
STREAM_PARTS += ["/scheduled/run", "/scheduled/cancel"]
CACHE_PARTS = ["", "/keys", "/entry", "/history", "/watch", "/counter", "/counters"]
# These call the control plane, so they need a sign-in and take no token.
SESSION_ROUTES = ["/accounts", "/cluster", "/health", "/outage", "/ns/{ns}/storage", "/ns/{ns}/streams/{stream}/copies"]
CONSOLE_ROUTES = [
    *("/me", "/explain", "/brokers", "/kafka/groups", *SESSION_ROUTES),
    *(f"/ns/{{ns}}/{kind}" for kind in ("streams", "caches", "groups")),
    *("/ns/{ns}/streams/{stream}" + part for part in STREAM_PARTS),
    *("/ns/{ns}/caches/{cache}" + part for part in CACHE_PARTS),
    "/ns/{ns}/groups/{stream}/{group}",
    *GROUP_ROUTES,
]
# These answer everybody alike. Signing in is proved with a cookie or a provider's answer, never with a token.
OPEN_GATEWAY_ROUTES = [
    *("/", "/live", "/oidc", "/console", "/console/", "/console/{*path}", "/metrics", "/metrics/prometheus"),
    *(f"/auth/{step}" for step in ("login", "callback", "logout", "logout/continue", "logout/done", "session")),
]
# Not served without a scope file, or outside `felixctl console`.
UNSERVED_GATEWAY_ROUTES = ["/ws", "/ws/check", "/members/leave", "/link", "/{*rest}"]


def routes_in(*places):
    """The path of every route in the Rust files there."""
    files = [file for place in places for file in (ROOT / place, *(ROOT / place).rglob("*.rs")) if file.is_file()]
    source = "".join(file.read_text() for file in files)
    named = dict(re.findall(r'(?:let|const) (\w+)(?:: &str)? = "(/[^"]*)"', source))
    return {named.get(it, it) for it in re.findall(r'\.route\(\s*(?:&below\(|\w+::)?"?([^",]+)', source)}


def names_in_certificate(host):
    text = shell(f"openssl x509 -noout -ext subjectAltName -in {host.dir}/host.pem")
    return set(re.findall(r"(?:DNS|IP Address):([^,\s]+)", text))


def audit(host, what):
    rows = map(json.loads, host.run("felixctl audit ls --cluster --limit 1000 --output ndjson").splitlines())
    return [record for row in rows if row["what"] == what for record in row["after"]["records"]]


def check_gateway(host, tokens):
    """The gateway takes only tokens that are meant for its tenant's brokers."""
    assert routes_in(*(f"gateway/src/{it}" for it in ("console", "http.rs", "metrics.rs", "sign_in", "socket"))) == {
        *CONSOLE_ROUTES,
        *OPEN_GATEWAY_ROUTES,
        *UNSERVED_GATEWAY_ROUTES,
    }
    group = "/ns/{ns}/groups/{stream}/{group}"
    for route in CONSOLE_ROUTES:
        path = re.sub("{.*?}", "1", (group + route if route in GROUP_ROUTES else route).replace("{ns}", "default"))
        body = {} if route.endswith(("/seek", "/redrive", "/discard", "/retry", "/cancel", "/run")) else None
        codes = statuses(host, f"http://127.0.0.1:8787/console/api{path}", tokens, body)
        let_in = {name for name, code in codes.items() if code not in (401, 403)}
        assert let_in == (set() if route in SESSION_ROUTES else {"for-brokers", "worker"}), (route, codes)
    for route in (*OPEN_GATEWAY_ROUTES, *UNSERVED_GATEWAY_ROUTES):
        codes = statuses(host, f"http://127.0.0.1:8787{re.sub('{.*}', 'x', route)}", tokens, None)
        assert len(set(codes.values())) == 1, (route, codes)


def check_probes(pod, host, tokens):
    """A pod that finds no API server is live and not ready, whoever asks."""
    directory = pod.log.with_name("account")
    directory.mkdir()
    for name, text in (("token", "x"), ("namespace", "x"), ("ca.crt", (host.dir / "ca.pem").read_text())):
        (directory / name).write_text(text)
    api = f"--api-host 127.0.0.1 --api-port 1 --account-dir {directory}"
    pod.start(f"felix-host pod --release felix --name felix-0 --address {pod.address} {api}")
    until(lambda: host.attempt(f"curl -s http://{pod.address}:8446/live").returncode == 0, "the probes")
    for path, code in PROBES.items():
        assert set(statuses(host, f"http://{pod.address}:8446{path}", tokens, None).values()) == {code}, path


def test_each_credential_has_only_its_own_rights(network):
    network.add("one").environment |= {"GATEWAY_OIDC_CLIENT_ID": "console", "GATEWAY_CONSOLE_WRITES": "true"}
    [one], two = network.cluster("one"), network.add("two").start()
    one.refused("felixctl cluster invite --ttl 36500d", 2, "7 days")
    join = one.run("felixctl cluster invite --role broker")
    two.refused(f"{join} --address 10.0.0.254", 2, "cannot reach this host")
    two.run(join)
    assert not list(two.dir.glob("ca*.key")) and not (two.dir / "admin.key").exists()
    assert names_in_certificate(two) == {two.address}
    one.run("felixctl stream create orders --replication 1")

    roles = {"viewer": "role:cluster-viewer", "operator": "role:operator", "backup": "role:backup"}
    users = {name: account(one, name, role, SYSTEM) for name, role in roles.items()}
    users |= {"admin": "felixctl", "tenant-admin": account(one, "boss", "role:tenant-admin")}
    tokens = {name: one.run(f"{user} token show --controlplane").strip() for name, user in users.items()}
    tokens |= {
        "none": "",
        "for-brokers": one.run("felixctl token show").strip(),
        "broker": (two.dir / "node.token").read_text(),
        "invitation": one.run("felixctl cluster invite").split()[-1],
    }
    tested = {*PROBES, *(path.partition("?")[0] for path, _, _ in HOST_ROUTES)}
    assert routes_in("broker/programs/host/src", *(f"broker/server/src/server/{it}" for it in ("backup_routes.rs", "restore"))) == tested
    for path, body, admitted in HOST_ROUTES:
        url = f"https://{one.address}:8445{path}"
        codes = statuses(one, url, tokens, body)
        let_in = {name for name, code in codes.items() if code not in (401, 403)}
        assert let_in == (set(tokens) if admitted is None else admitted), (path, body, codes)
        assert not {400, 404, 422, 500} & set(codes.values()), (path, body, codes)
    check_gateway(one, tokens | {"worker": one.run(f"{account(one, 'job', 'role:worker')} token show").strip()})
    check_probes(network.add("three"), one, tokens)

    assert "this needs" not in one.attempt(f"{users['viewer']} doctor").stdout
    one.run(f"{users['backup']} cluster backup {network.home}/backup")
    downloads = {(row["principal"], row["reason"], row["from"]) for row in audit(one, "downloaded")}
    assert ("sa:backup", "the ledger", one.address) in downloads, downloads
    assert any(row["principal"] == "sa:operator" for row in audit(one, "broker_invited"))
    assert "sa:backup" in one.log.read_text()
    one.refused("felixctl service-account create app --role role:operator", 2, "felix-system")

    one.run("felixctl tenant create acme")
    one.run("felixctl --tenant acme namespace create default")
    one.run("felixctl stream rm orders --yes")
    two.stop()
    two.start()
    until(lambda: all(row["state"] == "live" for row in one.items("felixctl broker ls")), "the broker")


def test_nothing_inside_a_tenant_reaches_the_installation(network):
    hosts = network.cluster("one", "two", "three")
    check_that_a_tenant_reaches_nothing_outside(hosts[0], hosts)


def test_connect_refuses_a_mistyped_tenant_and_keeps_the_context(network):
    [one] = network.cluster("one")
    before = one.items("felixctl context ls")
    one.refused("felixctl cluster connect --tenant bad/name", 2, "invalid --tenant")
    one.refused("felixctl cluster connect --tenant typo", 3, "the tenants are default")
    assert one.items("felixctl context ls") == before
    one.run("felixctl cluster connect --tenant default")


def test_an_administrator_cannot_lock_everybody_out(network):
    [one] = network.cluster("one")
    one.refused("felixctl controlplane members rm 1 --yes", 7, "running host one")
    one.refused(f"{SYSTEM} service-account create app --role role:worker", 2, "for applications")
    leaked = (one.dir / "admin.key").read_text()
    one.run(f"{SYSTEM} service-account key rm member-1 {leaked.split('.')[1]} --yes")
    until(lambda: (one.dir / "admin.key").read_text() != leaked, "a new key")
    one.refused("felixctl broker ls", 4, "")
    one.run("felixctl cluster connect")
    until(lambda: one.attempt("felixctl broker ls").returncode == 0, "the new key to work")


def test_names_and_the_authority_change_under_load(network):
    one, *_ = hosts = [network.add(name) for name in ("one", "two", "three", "four")]
    one.environment["RUNTIME_DIRECTORY"] = str(network.home)
    for host in hosts:
        host.start()
    one.run(f"felixctl cluster init --address {one.address} --shared-name felix.example.com --shared-name old.example")
    for host in hosts[1:]:
        host.run(one.run("felixctl cluster invite"))
    one.refused(f"felixctl cluster names --add {hosts[1].address}", 7, "single host")
    one.refused("felixctl cluster names --add *.example.com", 2, "cannot name a host")
    one.refused("felixctl cluster rotate-ca --finish", 7, "no rotation")
    one.run("felixctl cluster invite")
    for_gateway = network.home / "ca.pem"
    until(for_gateway.exists, "the public copy of ca.pem")
    gateway = network.add("gateway")
    gateway.environment |= {
        "GATEWAY_TENANT": "default",
        "GATEWAY_OIDC_CLIENT_ID": "console",
        "GATEWAY_FELIX_BROKERS": f"{one.address}:5000",
        "GATEWAY_FELIX_SERVER_NAME": "felix.example.com",
        "GATEWAY_FELIX_CA_FILE": str(for_gateway),
        "GATEWAY_FELIX_CONTROL_PLANE": f"https://{one.address}:8443",
    }
    gateway.start("felix-gateway")
    with traffic(*hosts):
        one.run("felixctl cluster names --add 10.0.0.100 --remove old.example")
        rotate(one, hosts)
    until(lambda: for_gateway.read_text() == (one.dir / "ca.pem").read_text(), "the public copy of ca.pem")
    assert for_gateway.stat().st_mode & 0o777 == 0o644
    # This is the gateway's first connection to a broker.
    headers = f"authorization: Bearer {one.run('felixctl token show').strip()}\nx-felix-console: 1\n"
    streams = "curl --silent --fail --header @- http://127.0.0.1:8787/console/api/ns/default/streams"
    until(lambda: gateway.attempt(streams, headers).returncode == 0, "the gateway to trust the new authority")
    assert "join-" not in one.run(f"{SYSTEM} service-account ls")
    assert names_in_certificate(hosts[3]) == {hosts[3].address, "felix.example.com", "10.0.0.100"}
    for host in hosts[:3]:
        balancer = f"--resolve felix.example.com:8443:{host.address} https://felix.example.com:8443/v1/system/ready"
        one.run(f"curl -sf --cacert {one.dir}/ca.pem {balancer}")


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_an_interrupted_rotation_finishes_or_is_cancelled_by_itself(network):
    network.failure_timeout = USUAL
    one, two, three = network.cluster("one", "two", "three")

    def state(host):
        done = host.attempt("felixctl cluster names --json")
        return json.loads(done.stdout) if done.returncode == 0 else {"rotation": "unknown"}

    def interrupt(host, line, step):
        command = subprocess.Popen(host.command(line), env=host.environment, stderr=subprocess.DEVNULL)
        until(lambda: state(host)["rotation"] == step, step)
        command.kill()
        command.wait()

    first = state(one)["authority"]
    interrupt(one, "felixctl cluster rotate-ca", "distributing")
    until(lambda: (one.dir / "ca.pem").read_text().count("BEGIN") == 2, "the new authority")
    three.kill()
    interrupt(one, "felixctl cluster rotate-ca --finish", "finishing")
    until(lambda: state(one).get("waiting_for") == ["three"], "the other hosts")
    three.start()
    until(lambda: state(one)["rotation"] == "retiring", "the new authority to sign")
    for host in (one, two, three):
        host.kill()
    for host in (one, two, three):
        host.start()
    until(lambda: state(one)["rotation"] is None, "the end of the rotation")
    second = state(one)["authority"]
    assert second != first
    one.await_health()

    # The only copy of the next key is lost before another member has fetched it.
    three.stop()
    shell(f"{shlex.join(two.enter)} ip rule add to {one.address} dport 8445 prohibit")
    interrupt(one, "felixctl cluster rotate-ca", "distributing")
    one.lose()
    three.start()
    until(lambda: two.attempt("felixctl cluster invite --replace one").returncode == 0, "an invitation")
    network.add("four").start().run(two.run("felixctl cluster invite --replace one"))
    until(lambda: state(two)["rotation"] is None, "the rotation to be cancelled")
    assert state(two)["authority"] == second
    two.await_health()


def test_hosts_on_one_machine_use_other_ports_and_a_name_is_served_on_both_families(network):
    machine = network.add("one").start()
    machine.run("felixctl cluster init --address localhost")
    for address in ("127.0.0.1", "[::1]"):
        ready = f"--resolve localhost:8443:{address} https://localhost:8443/v1/system/ready"
        machine.run(f"curl -sf --cacert {machine.dir}/ca.pem {ready}")
    second = network.home / "second"
    with open(network.home / "second.log", "w") as log:
        subprocess.Popen(machine.command(f"felix-host --dir {second} run"), env=machine.environment, stderr=log)
    until((second / "running.lock").exists, "the second host")
    join = machine.run("felixctl cluster invite").strip()
    machine.refused(f"{join} --dir {second} --name two --address localhost:80", 2, "from 1024")
    machine.run(f"{join} --dir {second} --name two --address localhost:6000")
    machine.run("felixctl stream create orders --shards 2 --replication 2")
    machine.run("felixctl pub orders hello")
    machine.run(f"felixctl cluster backup {network.home}/backup")
    assert "2 of 2 run and vote" in machine.attempt("felixctl doctor").stdout


@pytest.mark.long
def test_a_host_leaves_a_member_that_hangs(network):
    network.failure_timeout = USUAL
    *members, four = network.cluster("one", "two", "three", "four")
    for _ in members:
        chosen = re.findall(r"using this member.*(10\.0\.0\.\d)", four.log.read_text())[-1]
        frozen, other = sorted(members, key=lambda host: host.address != chosen)[:2]
        other.await_health()
        frozen.service.send_signal(signal.SIGSTOP)

        def lifecycles(other=other):
            done = other.attempt("felixctl broker ls --json")
            return {row["name"]: row["state"] for row in json.loads(done.stdout or "{}").get("items", [])}

        until(lambda frozen=frozen: lifecycles().get(frozen.name) == "down", "the verdict")
        until(lambda: lifecycles().get("four") == "live", "the fourth host")
        assert not four.log.read_text().rstrip().endswith(chosen)
        frozen.service.send_signal(signal.SIGCONT)


@pytest.mark.long
def test_a_member_that_starts_with_a_wrong_clock_recovers_when_the_clock_does(network):
    one, two, three = network.cluster("one", "two", "three")
    offset = network.home / "offset"
    three.environment |= faketime.preloaded(FAKETIME_TIMESTAMP_FILE=str(offset), FAKETIME_CACHE_DURATION="1")
    # With a clock that is far off, the other members' certificates are not valid, so the start waits.
    for wrong, sign in (("+2d", "the host is ready"), ("-400d", "waiting for"), ("+400d", "waiting for")):
        three.stop()
        offset.write_text(wrong)
        before = three.log.read_text().count(sign)
        three.start()
        until(lambda sign=sign, before=before: three.log.read_text().count(sign) > before, sign)
        offset.write_text("+0")
        until(lambda: all(row["state"] == "live" for row in one.items("felixctl broker ls")), "the host")
        two.await_health()
