"""A host signs in with its key, until an operator removes or replaces it."""

import base64
import json
import shlex
import shutil
import subprocess
import time

from deploy.checks import SYSTEM, has_key, status
from rig import faketime
from rig.hosts import NAMES
from rig.waiting import PATIENCE, nothing, until

RECORDS = [str(number) for number in range(20)]


def member_and_broker(network):
    """The second host is no member, and has the only copy of a stream."""
    [one], two = network.cluster("one"), network.add("two").start()
    two.run(one.run("felixctl cluster invite --role broker"))
    one.run("felixctl stream create orders --replication 1")
    if one.items("felixctl shard ls orders")[0]["leader"] != "two":
        one.run("felixctl shard move orders --to two --wait")
    one.run("felixctl pub orders --idempotent", stdin="\n".join(RECORDS))
    until(lambda: has_key(one, two), "the key to be enrolled")
    return one, two


def url(host, path):
    return f"https://{host.address}:8445/v1/{path}"


def post(member, path, body):
    line = f"curl -sf --cacert {member.dir}/ca.pem --json {shlex.quote(json.dumps(body))} {url(member, path)}"
    return json.loads(member.run(line))


def proof(member, name, signer, meant_for=None):
    address = meant_for or member.address
    text = f"felix host sign-in\n{name}\n{address}\n{post(member, 'challenge', name)}\ntest"
    signature = subprocess.check_output(
        ["openssl", "dgst", "-sha256", "-sign", signer.dir / "host.key"], input=text.encode()
    )
    return {"name": name, "member": address, "process": "test", "signature": list(signature)}


def await_records(member):
    until(lambda: member.attempt("felixctl read orders").stdout.split() == RECORDS, "the records")


def invite_again(member, host):
    return until(lambda: member.attempt(f"felixctl cluster invite --replace {host.name}").stdout.strip(), "a token")


def return_empty(member, removed):
    """The refusal must not spend the invitation."""
    join = invite_again(member, removed)
    removed.refused(f"{join} --keep-data", 7, "(removed)")
    shutil.rmtree(removed.dir)
    removed.start().run(join)
    assert json.loads(member.run(f"felixctl broker info {removed.name} --json"))["state"] == "live"


def test_a_host_needs_no_answer_that_it_has_lost(network):
    one, two = member_and_broker(network)
    refresh = f"https://{one.address}:8443/v1/tenants/felix-system/token/refresh"
    body = {"refresh_token": (two.dir / "node.refresh").read_text()}
    assert [status(one, refresh, "", body) for _ in range(2)] == [200, 403]

    def renewals():
        lines = two.run("curl -s http://127.0.0.1:8080/metrics").splitlines()
        return next(int(it.split()[1]) for it in lines if it.startswith("felix_broker_node_credential_renewals_total"))

    until(renewals, "the running host to get a new token")
    two.kill()
    post(one, "sign-in", proof(one, "two", two))
    two.start()
    await_records(one)
    assert "node:two" not in [it["principal_id"] for it in one.items(f"{SYSTEM} session ls")]


def test_a_copy_that_started_while_the_host_was_off_exits_when_the_host_returns(network):
    one, two = member_and_broker(network)
    two.stop()
    copy = network.add("three")
    shutil.copytree(two.dir, copy.dir)
    copy.start()
    until(lambda: copy.attempt("curl -s http://127.0.0.1:8080/metrics").returncode == 0, "the copy's broker to start")
    two.start()
    assert copy.service.wait(PATIENCE) != 0
    found = until(lambda: one.problems("key_copied"), "doctor to report the copy")
    assert found == {"broker two": {"reason": "key_copied", "from": copy.address}}
    await_records(one)


def test_only_one_holder_of_the_key_signs_in_and_only_until_the_host_is_removed(network):
    one, two = member_and_broker(network)
    copy = network.add("three")
    shutil.copytree(two.dir, copy.dir, ignore=shutil.ignore_patterns("broker", "*.next", "*.tmp"))
    copy.refused("felix-host run", 7, "(key_in_use)")
    found = until(lambda: one.problems("key_copied"), "doctor to report the copy")
    assert found == {"broker two": {"reason": "key_copied", "from": copy.address}}
    assert not (copy.dir / "broker").exists()
    assert status(one, url(one, "sign-in"), "", proof(one, "two", two)) == 409

    one.run("felixctl broker drain two --wait")
    two.stop()
    good = proof(one, "two", two)
    for bad in (proof(one, "two", one), proof(one, "two", two, meant_for=copy.address)):
        assert status(one, url(one, "sign-in"), "", bad) == 403
    token = post(one, "sign-in", good)
    assert json.loads(base64.urlsafe_b64decode(token.split(".")[1] + "=="))["sub"] == "node:two"
    unused = proof(one, "two", two)
    assert status(one, url(one, "sign-in"), "", good) == 403

    one.run("felixctl broker remove two --yes")
    until(lambda: status(one, url(one, "status"), token, None) == 401, "the token to be revoked")
    assert status(one, url(one, "sign-in"), "", unused) == 403
    two.start()
    until(lambda: "(removed)" in two.log.read_text(), "the host to log its removal")
    two.stop()
    return_empty(one, two)


def test_a_copy_of_a_member_never_starts_and_a_removed_member_returns_only_empty(network):
    one, _, three = network.cluster(*NAMES[:3])
    one.await_health()
    copy = network.add("four")
    shutil.copytree(three.dir, copy.dir, ignore=shutil.ignore_patterns("broker", "controlplane", "*.next", "*.tmp"))
    copy.refused("felix-host run", 7, "(key_in_use)")
    assert one.problems("key_copied") == {"broker three": {"reason": "key_copied", "from": copy.address}}
    assert not (copy.dir / "controlplane").exists()

    one.run("felixctl broker remove three --yes")
    three.stop()
    three.refused("felix-host run", 7, "(removed)")
    return_empty(one, three)
    one.await_health()


def test_a_host_without_its_key_returns_with_its_records_at_a_new_address(network):
    one, two = member_and_broker(network)
    two.refused(f"{one.run('felixctl cluster invite')} --keep-data", 7, "in_use")
    two.stop()
    two.refused(f"{one.run('felixctl cluster invite')} --keep-data", 7, "wrong_invitation")
    moved = network.add("three")
    shutil.move(two.dir.parent, moved.dir.parent)
    (moved.dir / "host.key").unlink()
    join = f"{invite_again(one, two)} --keep-data"
    for mistake in ("", "--address 10.0.0.33"):
        moved.refused(f"{join} {mistake}", 2, "8445")
    moved.run(f"{join} --address {moved.address}")
    moved.start()
    await_records(one)
    until(lambda: has_key(one, two), "the new key to be enrolled")


def test_five_hosts_return_after_400_days_and_a_member_moves_to_a_new_address(network):
    one, _, three, *brokers = hosts = network.cluster(*NAMES[:5])
    one.run("felixctl stream create orders --replication 5")
    one.run("felixctl pub orders --idempotent", stdin="\n".join(RECORDS))
    until(lambda: nothing([it.name for it in brokers if not has_key(one, it)]), "the keys to be enrolled")
    one.await_health()
    for host in reversed(hosts):
        host.stop()
    moved, later = network.add("six"), faketime.clock_at(time.time() + 400 * 86400)
    for host in (*hosts, moved):
        host.environment |= later
    for host in hosts:
        host.start()
    await_records(one)
    one.await_health()

    three.stop()
    shutil.move(three.dir.parent, moved.dir.parent)
    moved.run(f"{invite_again(one, three)} --keep-data --address {moved.address}")
    moved.start()
    one.await_health()
    await_records(moved)
