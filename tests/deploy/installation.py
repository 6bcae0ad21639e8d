"""Checks who may do what in a cluster of hosts, and how its names, ports and certificates change.

As root, with curl, kcat, openssl and faketime:
python3 tests/operations/installation.py DIRECTORY_OF_OUR_PROGRAMS [PART_OF_A_NAME]
"""

import contextlib
import json
import re
import shlex
import signal
import subprocess
import threading
from pathlib import Path

from backup import kcat
from hosts import ROOT, main, shell, until

SYSTEM = "felixctl --tenant felix-system"

VIEW = {"broker", "viewer", "operator", "backup", "admin"}
SHARD = {"resource": "stream:default/default/orders", "shard": 0}
REPORT = {"public_key": [4] * 65, "saved": 0, "served": 0, "renew": False}
JOIN = {"token": f"felix1.0.fsk_default.{'0' * 32}.{'A' * 43}", "name": "x", "address": "x", "public_key": []}
# Path, body, and who gets in. None stands for everybody.
HOST_ROUTES = [
    ("/v1/ca", None, None),
    ("/v1/join", JOIN, set()),
    ("/v1/certificate", REPORT["public_key"], {"broker"}),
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
]
# A pod's probes, and what they answer before it has joined.
PROBES = {"/live": 200, "/ready": 503}

# The routes of the gateway inside a host. Those of the console's API need a token.
GROUP_ROUTES = ["/members", "/plan", "/policy", "/seek", "/letters"]
GROUP_ROUTES += [f"/letters/{rest}" for rest in ("{offset}", "redrive", "discard")]
STREAM_PARTS = ["", "/records", "/records/{offset}", "/scheduled", "/search", "/tail", "/transactions"]
CACHE_PARTS = ["", "/keys", "/entry", "/history", "/watch", "/counter"]
# These call the control plane, so they need a sign-in and take no token.
SESSION_ROUTES = ["/accounts", "/cluster", "/health", "/outage", "/ns/{ns}/streams/{stream}/copies"]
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


def account(host, name, role, command="felixctl"):
    """Creates an account, and returns the start of a command that uses it."""
    key = host.log.with_name(f"{name}.key")
    host.run(f"{command} service-account create {name} --role {role} --out {key}")
    return f"{command} --service-account-key-file {key}"


def statuses(host, url, tokens, body):
    """Calls a URL once with each token."""
    data = "" if body is None else f"--json {shlex.quote(json.dumps(body))}"
    options = f"-s -o /dev/null -w '%{{http_code}} ' --cacert {host.dir}/ca.pem -H 'x-felix-console: 1' {data} {url}"
    calls = " --next ".join(f"{options} -H 'Authorization: Bearer {token}'" for token in tokens.values())
    return dict(zip(tokens, map(int, host.run(f"curl {calls}").split()), strict=True))


def status(host, url, token, body):
    return statuses(host, url, {"": token}, body)[""]


def routes_in(*places):
    """The path of every route in the Rust files there."""
    files = [file for place in places for file in (ROOT / place, *(ROOT / place).rglob("*.rs")) if file.is_file()]
    source = "".join(file.read_text() for file in files)
    named = dict(re.findall(r'(?:let|const) (\w+)(?:: &str)? = "(/[^"]*)"', source))
    return {named.get(it, it) for it in re.findall(r'\.route\(\s*(?:&below\(|\w+::)?"?([^",]+)', source)}


def names_in_certificate(host):
    text = shell(f"openssl x509 -noout -ext subjectAltName -in {host.dir}/host.pem")
    return set(re.findall(r"(?:DNS|IP Address):([^,\s]+)", text))


def check_that_a_tenant_reaches_nothing_outside(host, hosts):
    """Its administrator tries to take the installation's accounts, and then to stop the brokers."""
    tenant_admin = account(host, "owner", "role:tenant-admin")
    assert "member-1" not in [row["name"] for row in host.items(f"{tenant_admin} service-account ls")]
    for line in ("broker ls", "cluster invite", "rbac policy add sa:owner cluster:* node.view"):
        host.refused(f"{tenant_admin} {line}", 4, "")
    host.refused(f"{tenant_admin} --tenant felix-system service-account key add member-1", 2, "does not work in it")
    forged = host.log.with_name("forged.key")
    host.run(f"{tenant_admin} service-account create join-x --expires-in 1h --out {forged}")
    body = JOIN | {"token": f"felix1.0.{forged.read_text().strip()}"}
    assert status(host, f"https://{host.address}:8445/v1/join", "", body) == 403

    def sessions():
        rows = host.items(f"{SYSTEM} session ls")
        return {row["session_id"] for row in rows if row["principal_id"].startswith("node:")}

    before = sessions()
    assert len(before) >= len(hosts)
    host.run(f"{tenant_admin} revoke tenant default --yes")
    assert sessions() == before
    host.await_health()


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
        body = {} if route in ("/seek", "/letters/redrive", "/letters/discard") else None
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
    until("the probes", lambda: host.attempt(f"curl -s http://{pod.address}:8446/live").returncode == 0)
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
    assert names_in_certificate(two) == {two.address, "localhost"}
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
    assert routes_in("broker/host/src") == {*PROBES, *(path for path, _, _ in HOST_ROUTES)}
    for path, body, admitted in HOST_ROUTES:
        url = f"https://{one.address}:8445{path}"
        codes = statuses(one, url, tokens, body)
        let_in = {name for name, code in codes.items() if code not in (401, 403)}
        assert let_in == (set(tokens) if admitted is None else admitted), (path, body, codes)
        assert not {400, 404, 422, 500} & set(codes.values()), (path, body, codes)
    check_gateway(one, tokens | {"worker": one.run(f"{account(one, 'job', 'role:worker')} token show").strip()})
    check_probes(network.add("three"), one, tokens)

    assert "this needs" not in one.attempt(f"{users['viewer']} doctor").stdout
    one.run(f"{users['backup']} cluster backup {network.scratch}/backup")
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
    until("the broker", lambda: all(row["state"] == "live" for row in one.items("felixctl broker ls")))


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
    until("a new key", lambda: (one.dir / "admin.key").read_text() != leaked)
    one.refused("felixctl broker ls", 4, "")
    one.run("felixctl cluster connect")
    until("the new key to work", lambda: one.attempt("felixctl broker ls").returncode == 0)


@contextlib.contextmanager
def traffic(host, *others):
    """Publishes natively and through Kafka with new connections. No request may fail, and no record may be lost."""
    host.run("felixctl stream create steady --shards 4")
    sent, failures, stop = [], [], threading.Event()

    def publish():
        while not stop.wait(0.2):
            number = len(sent)
            try:
                host.run(f"felixctl pub steady native-{number} --key {number} --idempotent")
                record = host.log.with_name("record")
                record.write_text(f"kafka-{number}")
                kcat([host, *others][number % (len(others) + 1)], f"-P -t steady -p {number % 4} {record}", host)
                host.run("felixctl stream info steady")
            except AssertionError as error:
                failures.append(error)
            sent.append(number)

    thread = threading.Thread(target=publish)
    thread.start()
    try:
        yield
        seen = len(sent)
        until("more traffic", lambda: len(sent) > seen + len(others) + 1)
    finally:
        stop.set()
        thread.join()
    assert not failures, failures
    stored = set(host.run("felixctl read steady").split())
    assert stored == {f"{kind}-{number}" for kind in ("native", "kafka") for number in sent}


def rotate(host, hosts):
    """Afterwards no host serves or trusts a certificate of the old authority."""
    old = host.log.with_name("old-ca.pem")
    old.write_text((host.dir / "ca.pem").read_text())
    file = host.log.with_name("app.felix")
    host.run(f"felixctl service-account create app --role role:worker --credentials {file}")

    def renew_with_itself():
        host.run(f"felixctl credentials renew {file}", FELIX_CREDENTIALS=str(file))
        return file.read_text().count("BEGIN")

    host.run("felixctl cluster rotate-ca")
    assert renew_with_itself() == 2 and "rotate-ca --finish" in host.attempt("felixctl doctor").stdout
    assert all((it.dir / "ca.pem").read_text().count("BEGIN") == 2 for it in hosts)
    host.refused(f"felixctl cluster rotate-ca --finish --controlplane-ca-file {old}", 7, "lacks the new authority")
    host.run("felixctl cluster connect")
    host.run("felixctl cluster rotate-ca --finish")
    assert renew_with_itself() == 1
    host.run("felixctl stream ls", FELIX_CREDENTIALS=str(file))
    for it in hosts:
        assert old.read_text() not in (it.dir / "ca.pem").read_text()
        for ca, exit_status in ((old, 60), (it.dir / "ca.pem", 0)):
            assert host.attempt(f"curl -s --cacert {ca} https://{it.address}:8445/v1/ca").returncode == exit_status


def test_names_and_the_authority_change_under_load(network):
    one, *_ = hosts = [network.add(name).start() for name in ("one", "two", "three", "four")]
    one.run(f"felixctl cluster init --address {one.address} --shared-name felix.example.com")
    for host in hosts[1:]:
        host.run(one.run("felixctl cluster invite"))
    one.refused(f"felixctl cluster names --add {hosts[1].address}", 7, "single host")
    one.refused("felixctl cluster names --add *.example.com", 2, "cannot name a host")
    one.refused("felixctl cluster rotate-ca --finish", 7, "no rotation")
    one.run("felixctl cluster invite")
    with traffic(*hosts):
        one.run("felixctl cluster names --add 10.0.0.100 --remove localhost")
        rotate(one, hosts)
    assert "join-" not in one.run(f"{SYSTEM} service-account ls")
    assert names_in_certificate(hosts[3]) == {hosts[3].address, "felix.example.com", "10.0.0.100"}
    for host in hosts[:3]:
        balancer = f"--resolve felix.example.com:8443:{host.address} https://felix.example.com:8443/v1/system/ready"
        one.run(f"curl -sf --cacert {one.dir}/ca.pem {balancer}")


def test_long_an_interrupted_rotation_finishes_or_is_cancelled_by_itself(network):
    one, two, three = network.cluster("one", "two", "three")

    def state(host):
        done = host.attempt("felixctl cluster names --json")
        return json.loads(done.stdout) if done.returncode == 0 else {"rotation": "unknown"}

    def interrupt(host, line, step):
        command = subprocess.Popen(host.command(line), env=host.environment, stderr=subprocess.DEVNULL)
        until(step, lambda: state(host)["rotation"] == step)
        command.kill()
        command.wait()

    first = state(one)["authority"]
    interrupt(one, "felixctl cluster rotate-ca", "distributing")
    until("the new authority", lambda: (one.dir / "ca.pem").read_text().count("BEGIN") == 2)
    three.kill()
    interrupt(one, "felixctl cluster rotate-ca --finish", "finishing")
    until("the other hosts", lambda: state(one).get("waiting_for") == ["three"])
    three.start()
    until("the new authority to sign", lambda: state(one)["rotation"] == "retiring")
    for host in (one, two, three):
        host.kill()
    for host in (one, two, three):
        host.start()
    until("the end of the rotation", lambda: state(one)["rotation"] is None)
    second = state(one)["authority"]
    assert second != first
    one.await_health()

    # The only copy of the next key is lost before another member has fetched it.
    three.stop()
    shell(f"{shlex.join(two.enter)} ip rule add to {one.address} dport 8445 prohibit")
    interrupt(one, "felixctl cluster rotate-ca", "distributing")
    one.lose()
    three.start()
    until("an invitation", lambda: two.attempt("felixctl cluster invite --replace one").returncode == 0)
    network.add("four").start().run(two.run("felixctl cluster invite --replace one"))
    until("the rotation to be cancelled", lambda: state(two)["rotation"] is None)
    assert state(two)["authority"] == second
    two.await_health()


def test_hosts_on_one_machine_use_other_ports_and_a_name_is_served_on_both_families(network):
    machine = network.add("one").start()
    machine.run("felixctl cluster init --address localhost")
    for address in ("127.0.0.1", "[::1]"):
        ready = f"--resolve localhost:8443:{address} https://localhost:8443/v1/system/ready"
        machine.run(f"curl -sf --cacert {machine.dir}/ca.pem {ready}")
    second = network.scratch / "second"
    with open(network.scratch / "second.log", "w") as log:
        subprocess.Popen(machine.command(f"felix-host --dir {second} run"), env=machine.environment, stderr=log)
    until("the second host", (second / "running.lock").exists)
    join = machine.run("felixctl cluster invite").strip()
    machine.refused(f"{join} --dir {second} --name two --address localhost:80", 2, "from 1024")
    machine.run(f"{join} --dir {second} --name two --address localhost:6000")
    machine.run("felixctl stream create orders --shards 2 --replication 2")
    machine.run("felixctl pub orders hello")
    machine.run(f"felixctl cluster backup {network.scratch}/backup")
    assert "2 of 2 run and vote" in machine.attempt("felixctl doctor").stdout


def test_long_a_host_leaves_a_member_that_hangs(network):
    *members, four = network.cluster("one", "two", "three", "four")
    for _ in members:
        chosen = re.findall(r"using this member.*(10\.0\.0\.\d)", four.log.read_text())[-1]
        frozen, other = sorted(members, key=lambda host: host.address != chosen)[:2]
        other.await_health()
        frozen.service.send_signal(signal.SIGSTOP)

        def lifecycles(other=other):
            done = other.attempt("felixctl broker ls --json")
            return {row["name"]: row["state"] for row in json.loads(done.stdout or "{}").get("items", [])}

        until("the verdict", lambda frozen=frozen: lifecycles().get(frozen.name) == "down")
        until("the fourth host", lambda: lifecycles().get("four") == "live")
        assert not four.log.read_text().rstrip().endswith(chosen)
        frozen.service.send_signal(signal.SIGCONT)


def test_long_a_member_that_starts_with_a_wrong_clock_recovers_when_the_clock_does(network):
    one, two, three = network.cluster("one", "two", "three")
    offset = network.scratch / "offset"
    three.environment |= {
        "LD_PRELOAD": str(next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))),
        "FAKETIME_TIMESTAMP_FILE": str(offset),
        "FAKETIME_CACHE_DURATION": "1",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
    }
    # With a clock that is far off, the other members' certificates are not valid, so the start waits.
    for wrong, sign in (("+2d", "the host is ready"), ("-400d", "waiting for"), ("+400d", "waiting for")):
        three.stop()
        offset.write_text(wrong)
        before = three.log.read_text().count(sign)
        three.start()
        until(sign, lambda sign=sign, before=before: three.log.read_text().count(sign) > before)
        offset.write_text("+0")
        until("the host", lambda: all(row["state"] == "live" for row in one.items("felixctl broker ls")))
        two.await_health()


if __name__ == "__main__":
    main(globals())
