"""A role can do what its name says, and no more. Reading changes nothing."""

import contextlib
import copy
import json
import uuid
from collections.abc import Iterator

import pytest

from rig.api import Refused
from rig.cluster import Cluster
from rig.kafka.protocol import Member, Partition
from rig.kafka.wire import SASL_AUTHENTICATE, SASL_HANDSHAKE, Wire, blob, text
from rig.waiting import until

FORBIDDEN = 4
GROUP_AUTHORIZATION_FAILED = 30

# The commands of each ability. Those in READS change nothing, whoever runs them.
READS = {
    "read streams": ["read jobs", "state ls jobs entity"],
    "see groups": [
        "group ls jobs",
        "group describe jobs g",
        "group policy jobs g",
        "group settings jobs g",
        "group members jobs g",
        "group dead-letters ls jobs g",
        "group jobs status jobs g 0/0",
    ],
    "read caches": ["cache get things k", "counter ls things"],
    "see rules": ["rbac policy ls"],
    "see the cluster": ["GET /v1/nodes", "GET /v1/fleet/features"],
    "see the cluster's audit log": ["GET /v1/audit"],
}
CHANGES = {
    "publish": ["pub jobs more", "commit jobs entity event", "schedule add jobs own tick --cron @yearly"],
    "consume": ["group poll jobs new", "group consume jobs g --count 1 --exec true"],
    "write caches": ["cache put things k changed", "counter add things n", "cache rm things k --yes"],
    "manage groups": [
        "group pause jobs g",
        "group policy jobs g --attempts 2",
        "group jobs cancel jobs g 0/1",
        "schedule add jobs theirs replaced --cron @yearly",
        "schedule run jobs theirs",
        "schedule cancel jobs theirs",
    ],
    "manage streams and caches": ["stream create more", "cache create more", "stream purge jobs --yes"],
    "manage the tenant": ["namespace create more", "service-account create more"],
    "write rules": ["rbac policy add role:more stream:TENANT/default/jobs stream.publish"],
    "set quotas": ["quota set --of-namespace default --subscriptions 1000"],
    "operate": ["POST /v1/fleet/finalize?dry_run=true"],
    "back up": ["POST /v1/system/backup/archive"],
    "manage tenants": ['POST /v1/tenants {"tenant_id":"TENANT-more","display_name":"more"}'],
}
VIEWER = {"read streams", "see groups", "read caches"}
WORKER = VIEWER | {"publish", "consume", "write caches"}
TENANT_ADMIN = {"see rules", "manage groups", "manage streams and caches", "manage the tenant", "write rules"}
OPERATOR = {"see the cluster", "see the cluster's audit log", "operate", "set quotas"}
TENANT_ROLES = {
    "role:publisher": {"publish"},
    "role:viewer": VIEWER,
    "role:worker": WORKER,
    "role:tenant-admin": WORKER | TENANT_ADMIN | {"set quotas"},
}
# With their rules on the cluster only. tests/deploy/test_installation.py signs operators in to other tenants.
CLUSTER_ROLES = {
    "role:cluster-viewer": {"see the cluster"},
    "role:operator": OPERATOR,
    "role:backup": {"see the cluster", "back up"},
    "role:cluster-admin": OPERATOR | {"back up", "manage tenants", "see rules"},
}
ROLES = TENANT_ROLES | CLUSTER_ROLES


def built_in_actions(node: Cluster) -> list[tuple[str, str]]:
    """Each built-in role with each of its actions."""
    return [(role, row["action"]) for row in node.json("rbac", "actions")["items"] for role in row["roles"]]


def signed_in(node: Cluster, tenant: str, principal: str) -> Cluster:
    """A view whose commands run as a principal of a tenant."""
    view = copy.copy(node)
    view.token, view.controlplane_token = (
        node.bootstrap(tenant, "dev-token", {"principal": principal, "audience": audience})["felix_token"]
        for audience in ("felix-broker", "felix-controlplane")
    )
    view.tenant, view.namespace = tenant, "default"
    view.environment = node.environment | {
        "FELIX_AUTH_TENANT": tenant,
        "FELIX_NAMESPACE": "default",
        "FELIX_AUTH_TOKEN": view.token,
        "FELIX_CONTROLPLANE_TOKEN": view.controlplane_token,
    }
    return view


def with_role(admin: Cluster, role: str, principal: str = "p:user") -> Cluster:
    if role in TENANT_ROLES:
        admin.run("rbac", "grouping", "add", principal, role)
    return signed_in(admin, admin.tenant, principal)


def new_tenant(node: Cluster, cluster_role: str | None = None) -> Iterator[Cluster]:
    """Yields the administrator of a tenant with the stream `jobs`. `p:user` has the role on the cluster, if any."""
    tenant = f"t{uuid.uuid4().hex[:8]}"
    actions = [action for role, action in built_in_actions(node) if role == cluster_role] if cluster_role else []
    rules = [{"subject": "p:user", "object": "cluster:*", "action": action} for action in actions]
    body = {"display_name": tenant, "initial_admin_principals": ["p:admin"], "policies": rules}
    node.bootstrap(tenant, "initialize", body)
    admin = signed_in(node, tenant, "p:admin")
    admin.request("POST", f"/v1/tenants/{tenant}/namespaces", {"namespace": "default"})
    admin.create_stream(name="jobs", tenant=tenant)
    yield admin
    for row in node.request("GET", "/v1/tenants")["items"]:
        if row["tenant_id"].startswith(tenant):
            node.request("DELETE", f"/v1/tenants/{row['tenant_id']}")


@pytest.fixture
def admin(shared_of_each_size: Cluster) -> Iterator[Cluster]:
    yield from new_tenant(shared_of_each_size)


@pytest.fixture
def admin_beside(shared_single: Cluster, role: str) -> Iterator[Cluster]:
    yield from new_tenant(shared_single, role if role in CLUSTER_ROLES else None)


def is_allowed(user: Cluster, command: str) -> bool:
    """Runs a command or an HTTP request, which must either succeed or be forbidden."""
    words = command.replace("TENANT", user.tenant).split()
    if words[0].isupper():
        try:
            # A backup is not JSON.
            with contextlib.suppress(ValueError):
                user.request(*words[:2], *map(json.loads, words[2:]))
        except Refused as refused:
            assert refused.status == 403, refused
            return False
        return True
    done = user.attempt(*words, timeout="60s")
    assert done.returncode in (0, FORBIDDEN), (command, done.stderr)
    return done.returncode == 0


def state(admin: Cluster) -> list[str]:
    listings = [
        "read jobs",
        "group ls jobs",
        "group policy jobs g",
        "schedule ls jobs",
        "cache ls-keys things --values",
    ]
    listings += ["counter ls things"]
    paths = ["rbac/policies", "namespaces", "namespaces/default/streams", "namespaces/default/caches", "quotas"]
    found = [admin.run(*listing.split()) for listing in listings]
    return found + [str(admin.request("GET", f"/v1/tenants/{admin.tenant}/{path}")) for path in paths]


def test_every_built_in_role_is_in_the_table(shared_single: Cluster) -> None:
    assert {role for role, _ in built_in_actions(shared_single)} == set(ROLES)


@pytest.mark.parametrize("role", ROLES)
def test_a_role_can_do_what_its_name_says_and_no_more(admin_beside: Cluster, role: str) -> None:
    admin = admin_beside
    admin.run("cache", "create", "things")
    for command in (
        "pub jobs job --count 3",
        "group create jobs g --at earliest",
        "cache put things k v",
        "schedule add jobs theirs tick --cron @yearly",
    ):
        admin.run(*command.split())
    user, before = with_role(admin, role), state(admin)

    def wrong(abilities: dict[str, list[str]]) -> list[str]:
        commands = [(command, name in ROLES[role]) for name, commands in abilities.items() for command in commands]
        return [command for command, expected in commands if is_allowed(user, command) != expected]

    assert wrong(READS | {name: it for name, it in CHANGES.items() if name not in ROLES[role]}) == []
    assert state(admin) == before
    assert wrong({name: it for name, it in CHANGES.items() if name in ROLES[role]}) == []


def test_a_viewer_cannot_join_a_kafka_group(admin: Cluster) -> None:
    viewer = with_role(admin, "role:viewer")
    with Wire(admin) as wire:
        assert wire.ask(SASL_HANDSHAKE, 1, text("PLAIN"))[:2] == b"\0\0"
        assert wire.ask(SASL_AUTHENTICATE, 1, blob(f"\0{admin.tenant}\0{viewer.token}".encode()))[:2] == b"\0\0"
        assert Member("g").join(wire)["error"] == GROUP_AUTHORIZATION_FAILED


def test_a_right_on_one_stream_does_not_reach_the_kafka_groups_of_another(admin: Cluster) -> None:
    admin.run("stream", "create", "own")
    for action in ("stream.subscribe", "group.consume"):
        admin.run("rbac", "policy", "add", "p:user", f"stream:{admin.tenant}/default/own", action)
    user = signed_in(admin, admin.tenant, "p:user")
    with Wire(admin) as trusted, Wire(admin) as wire:
        for one, token in (trusted, admin.token), (wire, user.token):
            assert one.ask(SASL_HANDSHAKE, 1, text("PLAIN"))[:2] == b"\0\0"
            assert one.ask(SASL_AUTHENTICATE, 1, blob(f"\0{admin.tenant}\0{token}".encode()))[:2] == b"\0\0"
        own = Partition(wire, "own")
        until(lambda: Partition(trusted, "jobs").commit(Member("theirs"), 0) == {"error": 0})
        until(lambda: own.commit(Member("ours"), 0) == {"error": 0})
        assert Member("theirs").join(wire)["error"] == GROUP_AUTHORIZATION_FAILED
        assert own.commit(Member("theirs"), 0) == {"error": GROUP_AUTHORIZATION_FAILED}
        assert Member("ours").join(wire)["error"] == 0


def test_a_new_rule_to_subscribe_allows_no_consuming(admin: Cluster) -> None:
    streams = f"stream:{admin.tenant}/default/*"
    for action, may_consume in (("stream.subscribe", False), ("group.consume", True)):
        admin.run("rbac", "policy", "add", "p:user", streams, action)
        assert is_allowed(signed_in(admin, admin.tenant, "p:user"), "group poll jobs g") == may_consume


def test_a_publisher_changes_only_its_own_schedules(admin: Cluster) -> None:
    ann, bob = (with_role(admin, "role:publisher", name) for name in ("p:ann", "p:bob"))
    job = ann.json("pub", "jobs", "later", "--in", "1h")["items"][0]["id"]
    add = "schedule add jobs cron tick --cron @yearly"
    ann.run(*add.split())
    commands = [add, f"schedule cancel jobs {job}", "schedule cancel jobs cron"]
    assert [it for it in [*commands, f"schedule run jobs {job}"] if is_allowed(bob, it)] == []
    assert [it["added_by"] for it in admin.json("schedule", "ls", "jobs")["items"]] == ["p:ann"] * 2
    assert [it for it in commands if not is_allowed(ann, it)] == []
    assert admin.json("schedule", "ls", "jobs")["items"] == []


def test_a_schedule_is_suspended_while_its_owner_may_not_publish(admin: Cluster) -> None:
    def suspended() -> list[str]:
        return [it["id"] for it in admin.json("schedule", "ls", "jobs")["items"] if it.get("suspended")]

    def runs(name: str) -> int:
        return admin.read("jobs").count(name)

    def await_two_runs(name: str) -> None:
        before = runs(name)
        until(lambda: runs(name) >= before + 2, f"two runs of {name}")

    for name, owner in (("ann", with_role(admin, "role:publisher", "p:ann")), ("admin", admin)):
        owner.run("schedule", "add", "jobs", name, name, "--cron", "* * * * * *")
    admin.run("rbac", "grouping", "rm", "p:ann", "role:publisher", "--yes")
    until(lambda: suspended() == ["ann"], "the suspension")
    # A run that had begun before the suspension is appended before these.
    await_two_runs("admin")
    before = runs("ann")
    await_two_runs("admin")
    assert runs("ann") == before
    admin.run("rbac", "grouping", "add", "p:ann", "role:publisher")
    until(lambda: runs("ann") > before, "the schedule to resume")
    assert suspended() == []


def test_a_schedule_of_a_disabled_or_removed_account_is_suspended_and_cannot_be_run(admin: Cluster) -> None:
    def await_suspended(*names: str) -> None:
        def suspended() -> set[str]:
            return {it["id"] for it in admin.json("schedule", "ls", "jobs")["items"] if it.get("suspended")}

        until(lambda: suspended() == set(names), f"the suspended schedules to be {names}")

    for name in ("disabled", "removed"):
        admin.request("POST", f"/v1/tenants/{admin.tenant}/service-accounts", {"name": name})
        with_role(admin, "role:publisher", f"sa:{name}").run("schedule", "add", "jobs", name, name, "--cron", "@yearly")
    admin.run("service-account", "disable", "disabled", "--yes")
    admin.run("service-account", "rm", "removed", "--yes")
    await_suspended("disabled", "removed")
    for name in ("disabled", "removed"):
        done = admin.attempt("schedule", "run", "jobs", name)
        assert done.returncode != 0 and "is suspended" in done.stderr, done
    admin.run("service-account", "enable", "disabled")
    await_suspended("removed")
    admin.run("schedule", "run", "jobs", "disabled")
    assert until(lambda: admin.read("jobs"), "the run") == ["disabled"]
