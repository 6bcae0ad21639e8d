"""Load and checks that several tests run on a cluster of hosts."""

import contextlib
import json
import shlex
import threading

from rig.waiting import Pending, until

SYSTEM = "felixctl --tenant felix-system"
JOIN = {"token": f"felix1.0.fsk_default.{'0' * 32}.{'A' * 43}", "name": "x", "address": "x", "public_key": []}


def kcat_line(host, words, client):
    token = client.run("felixctl token show").strip()
    sasl = f"-X security.protocol=SASL_SSL -X sasl.mechanism=PLAIN -X sasl.username=default -X sasl.password={token}"
    return f"kcat -q -b {host.address}:9092 {sasl} -X ssl.ca.location={client.dir}/ca.pem {words}"


def kcat(host, words, client=None):
    """Calls the Kafka listener of `host`, from that machine unless `client` names another."""
    client = client or host
    return client.run(kcat_line(host, words, client)).split()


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


def await_problem(client, host, reason, **fields):
    """Waits until `doctor` finds this problem on the host, and none on any other."""

    def is_named():
        found = [it for it in client.findings() if it["check"].startswith("broker ") and it["status"] == "problem"]
        has_cause = any((fields | {"reason": reason}).items() <= (it["problem"] or {}).items() for it in found)
        causes = [(it["check"], (it["problem"] or {}).get("reason")) for it in found]
        return (has_cause and {it["check"] for it in found} == {f"broker {host.name}"}) or Pending(causes)

    until(is_named, f"doctor to find {reason} on {host.name}")


def has_key(member, host):
    """Whether the cluster has the key with which a host signs in."""
    return status(member, f"https://{member.address}:8445/v1/challenge", "", host.name) == 200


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
    # The other hosts sign in with their keys, which opens no session.
    assert len(before) >= sum((it.dir / "admin.key").exists() for it in hosts) > 0
    host.run(f"{tenant_admin} revoke tenant default --yes")
    assert sessions() == before
    host.await_health()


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
        until(lambda: len(sent) > seen + len(others) + 1, "more traffic")
    finally:
        stop.set()
        thread.join()
    assert not failures, failures
    stored = set(host.run("felixctl read steady").split())
    assert stored == {f"{kind}-{number}" for kind in ("native", "kafka") for number in sent}


def uses_pre_vote(member):
    metrics = member.run("curl --silent http://127.0.0.1:8081/metrics").splitlines()
    return int(next(line.split()[1] for line in metrics if line.startswith("felix_meta_raft_pre_vote "))) == 1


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
