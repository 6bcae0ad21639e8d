"""ACLs, SCRAM users, quotas and topic patterns on three brokers.

test_access_tools.py does the same with Kafka's own programs.
"""

from __future__ import annotations

import contextlib
import json
import os
import struct
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import Consumer, KafkaException, Producer
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    AdminClient,
    ConfigResource,
    ResourcePatternType,
    ResourceType,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialDeletion,
    UserScramCredentialUpsertion,
)

from adapters.kafka.brokers import coordinator_of_new_groups, views
from adapters.kafka.clients.rows import fresh
from rig.api import Refused
from rig.cluster import USUAL
from rig.kafka import protocol, scram
from rig.kafka.protocol import Member, Partition, Reader
from rig.kafka.wire import JOIN_GROUP, SASL_AUTHENTICATE, SASL_HANDSHAKE, Wire, array, blob, text
from rig.waiting import until

PASSWORD = "correct-horse"
TOPIC_REFUSED, GROUP_REFUSED, CLUSTER_REFUSED, INVALID_REQUEST, LOGIN_FAILED = 29, 30, 31, 42, 58
REBALANCING, POLICY_VIOLATION = 27, 44
DESCRIBE_CLIENT_QUOTAS, CONSUMER_GROUP_HEARTBEAT, CONSUMER_GROUP_DESCRIBE = 48, 68, 69
RECORD = protocol.batch([(1, b"payload")])


@pytest.fixture
def nodes(module_cluster):
    """A view through each broker. These tests change the tenant's rules, so they do not use the shared cluster."""
    return views(module_cluster)


def settings(node, user: str | None = None, bits: int = 256) -> dict:
    """librdkafka's settings for a user, or for the administrator."""
    login = {"sasl.mechanism": f"SCRAM-SHA-{bits}", "sasl.username": user, "sasl.password": PASSWORD}
    where = {"bootstrap.servers": node.kafka_bootstrap, "log_level": 0}
    return where | ({"security.protocol": "sasl_plaintext", **login} if user else {})


def error_of(future) -> int:
    try:
        future.result(60)
    except KafkaException as error:
        return error.args[0].code()
    return 0


def acl(user: str, operation: str, kind: str, name: str, **other) -> AclBinding:
    """A name that ends in `*` is a prefix."""
    is_prefix = name.endswith("*") and name != "*"
    fields = {
        "restype": ResourceType[kind],
        "name": name[:-1] if is_prefix else name,
        "resource_pattern_type": ResourcePatternType.PREFIXED if is_prefix else ResourcePatternType.LITERAL,
        "principal": f"User:{user}",
        "host": "*",
        "operation": AclOperation[operation],
        "permission_type": AclPermissionType.ALLOW,
    }
    return AclBinding(**fields | other)


def of_user(user: str, operation: str = "ANY") -> AclBindingFilter:
    kinds = (ResourceType.ANY, None, ResourcePatternType.ANY)
    return AclBindingFilter(*kinds, f"User:{user}", None, AclOperation[operation], AclPermissionType.ANY)


class Admin(AdminClient):
    def __init__(self, node, user: str | None = None) -> None:
        super().__init__(settings(node, user))

    def allow(self, *acls: AclBinding) -> list[int]:
        futures = self.create_acls(list(acls))
        return [error_of(futures[one]) for one in acls]

    def remove(self, selected: AclBindingFilter) -> list[AclBinding]:
        return self.delete_acls([selected])[selected].result(60)

    def set_password(self, user: str, password: str = PASSWORD, bits: int = 256, iterations: int = 4096) -> int:
        info = ScramCredentialInfo(ScramMechanism[f"SCRAM_SHA_{bits}"], iterations)
        change = UserScramCredentialUpsertion(user, info, password.encode(), os.urandom(32))
        return error_of(self.alter_user_scram_credentials([change])[user])

    def new_user(self, *rights: tuple[str, str, str]) -> str:
        user = fresh("user")
        assert self.set_password(user) == 0
        assert not rights or not any(self.allow(*(acl(user, *right) for right in rights)))
        return user


@contextlib.contextmanager
def logged_in(node, user: str):
    with Wire(node) as wire:
        error, message = scram.Login(user, PASSWORD).run(wire)
        assert error == 0, message
        yield wire


def is_closed(wire: Wire) -> bool:
    try:
        protocol.listeners(wire)
    except (EOFError, OSError):
        return True
    return False


def compact(value: str | None) -> bytes:
    return b"\0" if value is None else bytes([len(value) + 1]) + value.encode()


class PatternMember:
    """A KIP-848 member that sends its pattern only once, and gives up partitions at once."""

    def __init__(self, group: str, pattern: str) -> None:
        self.group, self.pattern, self.id, self.epoch, self.held = group, pattern, fresh("member"), 0, b"\1"

    def beat(self, wire: Wire) -> int:
        joins = self.epoch == 0
        body = compact(self.group) + compact(self.id) + struct.pack(">i", self.epoch) + b"\0\0"
        body += struct.pack(">i", 60_000 if joins else -1) + b"\0" + compact(self.pattern if joins else None)
        body += b"\0" + self.held + b"\0"
        reader = Reader(wire.ask(CONSUMER_GROUP_HEARTBEAT, 1, body, flexible=True)).skip(5)
        if error := reader.number("h"):
            return error
        for _ in ("message", "member"):
            reader.skip(reader.number("B") - 1)
        self.epoch = reader.number("i")
        if reader.skip(4).number("b") == 1:
            self.held = reader.data[:-2]
        return 0

    def reaches(self, wire: Wire, topics: int) -> None:
        until(lambda: self.beat(wire) == 0 and self.held[0] - 1 == topics)


class ClassicMember(Member):
    """A classic member that reads one topic, in a group whose coordinator assigns the partitions."""

    def reaches(self, wire: Wire, topic: str, partitions: int) -> None:
        protocols = array(text("range") + blob(b"\0\0" + array(text(topic)) + blob(b"")))

        def has_them() -> bool:
            head = text(self.group) + struct.pack(">ii", 60_000, 60_000) + text(self.id) + text("consumer")
            reader = Reader(wire.ask(JOIN_GROUP, 3, head + protocols)).skip(4)
            joined = reader.fields(error="h", generation="i", protocol="text", leader="text", id="text")
            if joined["error"]:
                return False
            self.generation, self.id = joined["generation"], joined["id"]
            return self.sync(wire, b"")["assignment"][6:].startswith(text(topic) + struct.pack(">i", partitions))

        until(has_them)


def test_acls_read_back_as_they_were_written(nodes):
    admin, user, other = Admin(nodes[0]), fresh("user"), Admin(nodes[1])
    nodes[0].request("POST", "/v1/tenants/dev/namespaces", {"namespace": "shop"})
    operations = ["ALL", "READ", "WRITE", "CREATE", "DELETE", "ALTER", "DESCRIBE", "DESCRIBE_CONFIGS", "ALTER_CONFIGS"]
    written = [acl(user, operation, "TOPIC", "orders") for operation in operations]
    written += [acl(user, "READ", "TOPIC", name) for name in ("*", "or*", "shop.*", "shop.orders", "_schemas")]
    written += [acl(user, "READ", "GROUP", name) for name in ("*", "eu/a:1", "app-*")]
    written += [acl(user, "WRITE", "TRANSACTIONAL_ID", "app-*")]
    written += [acl(user, "IDEMPOTENT_WRITE", "BROKER", "kafka-cluster")]
    assert not any(admin.allow(*written)) and admin.allow(written[0]) == [0]
    assert sorted(other.describe_acls(of_user(user)).result(60)) == sorted(written)
    assert sorted(other.remove(of_user(user))) == sorted(written)
    assert admin.describe_acls(of_user(user)).result(60) == []


def test_an_acl_that_no_rule_expresses_is_refused_with_the_reason(nodes):
    admin, user = Admin(nodes[0]), fresh("user")
    for refused, reason in [
        (acl(user, "READ", "TOPIC", "orders", permission_type=AclPermissionType.DENY), "deny"),
        (acl(user, "READ", "TOPIC", "orders", host="192.0.2.1"), "hosts"),
        (acl("*", "READ", "TOPIC", "orders"), "all users"),
        (acl(user, "ALTER", "BROKER", "kafka-cluster"), "on the cluster"),
        (acl(user, "READ", "GROUP", "a*b"), "`*`"),
    ]:
        error = admin.create_acls([refused])[refused].exception(60).args[0]
        assert error.code() == INVALID_REQUEST and reason in error.str(), error
    assert admin.describe_acls(of_user(user)).result(60) == []


def test_a_roles_native_rules_are_deleted_only_by_a_filter_that_names_the_role(nodes):
    admin, role, topic = Admin(nodes[0]), fresh("role"), fresh("topic")
    rule = {"subject": f"role:{role}", "object": "stream:dev/*/*", "action": "stream.publish"}
    nodes[0].request("POST", "/v1/tenants/dev/rbac/policies", rule)
    written = [acl("x", "READ", "TOPIC", topic), acl("x", "READ", "TOPIC", topic, principal=f"Role:{role}")]
    assert not any(admin.allow(*written))

    def matching(kind: str, name: str, principal: str | None = None) -> AclBindingFilter:
        resource = (ResourceType[kind], name, ResourcePatternType.MATCH)
        return AclBindingFilter(*resource, principal, None, AclOperation.ANY, AclPermissionType.ANY)

    assert sorted(admin.remove(matching("TOPIC", topic))) == sorted(written)
    native = acl("x", "WRITE", "TOPIC", "*", principal=f"Role:{role}")
    assert admin.remove(matching("TOPIC", topic, f"Role:{role}")) == [native]
    assert admin.remove(matching("BROKER", "kafka-cluster")) == []
    administrators = matching("BROKER", "kafka-cluster", "Role:tenant-admin")
    assert error_of(admin.delete_acls([administrators])[administrators]) == POLICY_VIOLATION
    assert len(admin.describe_acls(administrators).result(60)) == 1
    assert admin.allow(acl("x", "READ", "TOPIC", topic, principal="Role:tenant-admin")) == [INVALID_REQUEST]


def test_an_acl_that_is_older_than_its_topics_namespace_is_not_listed_until_created_again(nodes):
    admin, user, namespace = Admin(nodes[0]), fresh("user"), fresh("space")
    written = acl(user, "WRITE", "TOPIC", f"{namespace}.orders")
    assert admin.allow(written) == [0]
    nodes[0].request("POST", "/v1/tenants/dev/namespaces", {"namespace": namespace})
    # CreateAcls makes the listener learn of the namespace.
    assert admin.allow(acl("x", "READ", "TOPIC", f"{namespace}.other")) == [0]
    with Wire(nodes[0]) as wire:
        assert Partition(wire, f"{namespace}.orders").create() == {"error": 0}
    until(lambda: admin.describe_acls(of_user(user)).result(60) == [])
    assert admin.allow(written) == [0]
    until(lambda: admin.describe_acls(of_user(user)).result(60) == [written])


def test_a_deletion_never_stops_halfway_at_the_callers_own_acl(nodes):
    admin, role, topic = Admin(nodes[0]), fresh("role"), fresh("topic")
    caller = admin.new_user(("READ", "TOPIC", topic))
    for held in ("tenant-admin", role):
        nodes[0].request("POST", "/v1/tenants/dev/rbac/groupings", {"user": f"sa:{caller}", "role": f"role:{held}"})
    of_role = acl("x", "READ", "TOPIC", topic, principal=f"Role:{role}")
    assert not any(admin.allow(of_role, acl("zed", "READ", "TOPIC", topic)))
    resource = (ResourceType.TOPIC, topic, ResourcePatternType.LITERAL)
    everyone = AclBindingFilter(*resource, None, None, AclOperation.ANY, AclPermissionType.ANY)
    own = Admin(nodes[0], caller)
    assert error_of(own.delete_acls([everyone])[everyone]) == POLICY_VIOLATION
    assert len(admin.describe_acls(everyone).result(60)) == 3
    admin.remove(of_user(caller))
    assert len(Admin(nodes[0], caller).remove(everyone)) == 2


def test_an_acl_that_would_lock_a_user_out_is_refused(nodes):
    admin, role = Admin(nodes[0]), fresh("role")
    user = admin.new_user()
    nodes[0].request("POST", "/v1/tenants/dev/rbac/groupings", {"user": f"sa:{user}", "role": f"role:{role}"})
    asked = [acl(user, "READ", "GROUP", f"{n:x>240}") for n in range(50)]
    errors = admin.allow(*asked)
    assert errors == sorted(errors) and set(errors) == {0, INVALID_REQUEST}, errors
    assert len(admin.describe_acls(of_user(user)).result(60)) == errors.count(0) and admin.allow(asked[0]) == [0]
    through_role = acl(user, "READ", "GROUP", "y" * 240, principal=f"Role:{role}")
    error = admin.create_acls([through_role])[through_role].exception(60).args[0]
    assert f"sa:{user} could not log in" in error.str(), error
    with logged_in(nodes[1], user) as wire:
        assert not is_closed(wire)


def test_a_user_grants_only_what_it_may_administer(nodes):
    user = Admin(nodes[0]).new_user()
    rule = {"subject": f"sa:{user}", "object": "stream:dev/default/team-*", "action": "rbac.policy.manage"}
    nodes[0].request("POST", "/v1/tenants/dev/rbac/policies", rule)
    limited = Admin(nodes[1], user)
    asked = [acl("x", "READ", "TOPIC", "team-a"), acl("x", "READ", "TOPIC", "t*"), acl("x", "READ", "GROUP", "g")]
    assert limited.allow(*asked) == [0, CLUSTER_REFUSED, CLUSTER_REFUSED]
    assert limited.set_password("x") == CLUSTER_REFUSED


def test_each_operation_allows_only_itself(nodes):
    admin = Admin(nodes[0])
    for operation in ("DESCRIBE", "READ", "WRITE", "CREATE", "ALTER", "ALTER_CONFIGS", "DELETE"):
        topic = nodes[0].create_stream(name=fresh("topic"), replication_factor=1, consistency="Leader")
        user = admin.new_user(*{(one, "TOPIC", f"{topic}*") for one in (operation, "DESCRIBE")})
        with logged_in(nodes[1], user) as wire:
            partition = Partition(wire, topic)
            until(lambda partition=partition: partition.list_offsets(-1)["error"] == 0)
            errors = {
                "READ": partition.fetch(0)["error"],
                "WRITE": partition.produce(RECORD)["error"],
                "CREATE": Partition(wire, f"{topic}-new").create()["error"],
                "ALTER": partition.grow(2)["error"],
                "ALTER_CONFIGS": partition.alter("retention.ms", "86400000")["error"],
                "DELETE": partition.delete_records(0)["error"],
            }
            assert errors == {one: 0 if one == operation else TOPIC_REFUSED for one in errors}, (operation, errors)
            assert partition.commit(Member("any"), 0) == {"error": GROUP_REFUSED}
        if operation in ("WRITE", "ALTER_CONFIGS", "DELETE"):
            client, resource = Admin(nodes[1], user), ConfigResource("topic", topic)
            assert (error_of(client.describe_configs([resource])[resource]) == 0) == (operation == "ALTER_CONFIGS")
            assert (error_of(client.delete_topics([topic])[topic]) == 0) == (operation == "DELETE")


def test_a_changed_acl_applies_to_open_connections(nodes):
    admin, topic = Admin(nodes[0]), nodes[0].create_stream()
    user = admin.new_user()
    with logged_in(nodes[1], user) as wire:
        assert Partition(wire, topic).produce(RECORD)["error"] == TOPIC_REFUSED
        assert admin.allow(acl(user, "WRITE", "TOPIC", topic)) == [0]
        until(lambda: is_closed(wire))
    with logged_in(nodes[1], user) as wire:
        until(lambda: Partition(wire, topic).produce(RECORD)["error"] == 0)
        admin.remove(of_user(user))
        until(lambda: is_closed(wire))
    with logged_in(nodes[1], user) as wire:
        assert Partition(wire, topic).produce(RECORD)["error"] == TOPIC_REFUSED


def test_credentials_are_described_replaced_and_deleted(nodes):
    admin = Admin(nodes[0])
    user = admin.new_user()
    assert admin.set_password(user, bits=512, iterations=8192) == 0
    assert admin.set_password(user, iterations=16385) == admin.set_password("a b") == 93
    infos = admin.describe_user_scram_credentials([user])[user].result(60).scram_credential_infos
    assert [(one.mechanism.value, one.iterations) for one in infos] == [(1, 4096), (2, 8192)]
    with logged_in(nodes[1], f"dev/{user}") as wire:
        assert admin.set_password(user, "another") == 0
        until(lambda: is_closed(wire))
    deletion = UserScramCredentialDeletion(user, ScramMechanism.SCRAM_SHA_512)
    assert [error_of(admin.alter_user_scram_credentials([deletion])[user]) for _ in range(2)] == [0, 91]
    for password, bits, error in [("another", 256, 0), (PASSWORD, 256, LOGIN_FAILED), (PASSWORD, 512, LOGIN_FAILED)]:
        with Wire(nodes[1]) as wire:
            assert scram.Login(user, password, bits).run(wire)[0] == error
    audit = json.dumps(nodes[0].request("GET", "/v1/tenants/dev/audit?after=0&limit=1000"))
    catalogue = json.dumps(nodes[0].request("GET", "/v1/catalogue/snapshot"))
    assert "scram_changed" in audit and "stored_key" not in audit + catalogue


def test_an_unknown_user_looks_like_a_wrong_password(nodes):
    user = Admin(nodes[0]).new_user()

    def seen(name: str, node) -> tuple:
        with Wire(node) as wire:
            login = scram.Login(name, "wrong")
            challenge = login.begin(wire)
            return *challenge.split(",")[1:], scram.send(wire, login.final(challenge))

    known, unknown = seen(user, nodes[0]), seen("stranger", nodes[0])
    assert unknown == seen("dev/stranger", nodes[1])
    assert (len(known[0]), *known[1:]) == (len(unknown[0]), *unknown[1:]) and known[2][0] == LOGIN_FAILED
    assert seen("elsewhere/stranger", nodes[0])[2] == known[2]
    nodes[0].request("PATCH", f"/v1/tenants/dev/service-accounts/{user}", {"disabled": True})
    assert seen(user, nodes[0]) == known and "disabled" in known[2][1]
    with Wire(nodes[0]) as wire:
        assert scram.Login(user, PASSWORD).run(wire) == known[2]


def test_a_listener_gets_tokens_only_once_for_each_proof(nodes):
    node = nodes[0]
    login = scram.Login(Admin(node).new_user(), PASSWORD)
    first = {"mechanism": login.mechanism, "client_first": login.first}

    def status(final: str) -> int:
        try:
            node.request("POST", "/v1/scram/login", first | {"client_final": final})
        except Refused as refused:
            return refused.status
        return 200

    challenge = node.request("POST", "/v1/scram/challenge", first)["server_first"]
    nonce, rest = challenge.split(",", 1)
    assert status(login.final(f"{nonce[:-8]}AAAAAAAA,{rest}")) == 409
    assert [status(login.final(challenge)) for _ in range(2)] == [200, 403]


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM"])
def test_repeated_logins_are_audited_once_and_do_not_grow_the_ledger(nodes, mechanism):
    node = nodes[0]
    user = Admin(node).new_user(("WRITE", "TOPIC", "orders"))
    key = node.request("POST", f"/v1/tenants/dev/service-accounts/{user}/keys", {})["key"]
    for _ in range(100):
        with Wire(node) as wire:
            if mechanism == "SCRAM":
                assert scram.Login(user, PASSWORD).run(wire)[0] == 0
            else:
                assert wire.ask(SASL_HANDSHAKE, 1, text("PLAIN"))[:2] == b"\0\0"
                assert wire.ask(SASL_AUTHENTICATE, 1, blob(f"\0dev\0{key}".encode()))[:2] == b"\0\0"

    def rows() -> list[str]:
        found = node.json("audit", "ls", "--principal", f"sa:{user}", "--limit", 1000)["items"]
        return [row["what"] for row in found if row["what"] != "policy_added"]

    until(lambda: "login" in rows() or len(rows()) > 2, "the first login's row")
    # The listener also asks for a token for the control plane, which an account may have no rights for.
    assert sorted(rows()) in (["login"], ["login", "refused"])


def test_a_users_publish_quota_is_described(nodes):
    nodes[0].request("PUT", "/v1/tenants/dev/quotas/principals/sa:slow", {"publish_bytes_per_second": 1024})
    # The user `other` is `sa:other`, so this quota is not theirs.
    nodes[0].request("PUT", "/v1/tenants/dev/quotas/principals/other", {"publish_bytes_per_second": 1024})
    with Wire(nodes[1]) as wire:
        found, other = (
            wire.ask(DESCRIBE_CLIENT_QUOTAS, 0, array(text("user") + b"\0" + text(name)) + b"\1")[4:]
            for name in ("slow", "other")
        )
    entry = array(text("user") + text("slow")) + array(text("producer_byte_rate") + struct.pack(">d", 1024))
    assert (found, other) == (b"\0\0" + text(None) + array(entry), b"\0\0" + text(None) + array())


def test_a_pattern_follows_topics_and_the_members_rights(nodes):
    admin, node, prefix, group = Admin(nodes[0]), nodes[0], fresh("events"), fresh("group")
    user = admin.new_user(("READ", "TOPIC", f"{prefix}-1*"), ("READ", "GROUP", group))
    for suffix in ("10", "1x", "20"):
        node.create_stream(name=f"{prefix}-{suffix}")
    member = PatternMember(group, rf"{prefix}-\d+")
    with logged_in(nodes[1], user) as wire:
        member.reaches(wire, 1)
        node.create_stream(name=f"{prefix}-11")
        member.reaches(wire, 2)
        node.delete_stream(f"{prefix}-10")
        member.reaches(wire, 1)
        assert PatternMember(group, "[").beat(wire) == 128
        described = wire.ask(CONSUMER_GROUP_DESCRIBE, 1, b"\2" + compact(group) + b"\0\0", flexible=True)
        assert compact(member.pattern) in described
    assert admin.allow(acl(user, "READ", "TOPIC", f"{prefix}-20")) == [0]
    with logged_in(nodes[1], user) as wire:
        member.reaches(wire, 2)
    admin.remove(of_user(user))
    assert admin.allow(acl(user, "READ", "GROUP", group)) == [0]
    with logged_in(nodes[0], user) as wire:
        member.reaches(wire, 0)


def test_users_acls_quotas_and_groups_outlive_a_broker(start):
    cluster = start(3, failure_timeout=USUAL)
    victim, survivor, groups = coordinator_of_new_groups(cluster)
    admin, prefix = Admin(survivor), fresh("events")
    topic = survivor.create_stream(name=f"{prefix}-1")
    rights = [("ALL", "TOPIC", f"{prefix}*"), ("READ", "GROUP", groups[0]), ("READ", "GROUP", groups[1])]
    user, member = admin.new_user(*rights), PatternMember(groups[0], f"{prefix}.*")
    assert admin.set_password(user, bits=512) == 0
    survivor.request("PUT", f"/v1/tenants/dev/quotas/principals/sa:{user}", {"publish_bytes_per_second": 2**20})
    granter = admin.new_user()
    rule = {"subject": f"sa:{granter}", "object": f"stream:dev/default/{prefix}*", "action": "rbac.policy.manage"}
    survivor.request("POST", "/v1/tenants/dev/rbac/policies", rule)
    classic, own = ClassicMember(groups[0]), survivor.create_stream(name=fresh("classic"), replication_factor=3)
    with logged_in(survivor, user) as wire, Wire(survivor) as trusted:
        member.reaches(wire, 1)
        classic.reaches(trusted, own, 1)
        cluster.kill(victim.entry)
        member.reaches(wire, 1)
        # A classic member's topics are looked up only after a change, which the new coordinator must notice.
        classic.reaches(trusted, own, 1)
        assert classic.heartbeat(trusted) == {"error": 0}
        # The topic's own leader may have been the victim too.
        until(lambda: Partition(trusted, own).grow(2, validate_only=True)["error"] == 0)
        assert Partition(trusted, own).grow(2) == {"error": 0, "message": None}
        until(lambda: classic.heartbeat(trusted) == {"error": REBALANCING})
        classic.reaches(trusted, own, 2)
        assert classic.leave(trusted) == {"error": 0}
        quotas = trusted.ask(DESCRIBE_CLIENT_QUOTAS, 0, array(text("user") + b"\0" + text(user)) + b"\1")
        assert quotas.endswith(text("producer_byte_rate") + struct.pack(">d", 2**20))
        survivor.create_stream(name=f"{prefix}-2", replication_factor=2)
        member.reaches(wire, 2)
        assert Partition(wire, topic).commit(Member(groups[2]), 0) == {"error": GROUP_REFUSED}
    producer = Producer(settings(survivor, user, 512) | {"enable.idempotence": True})
    producer.produce(topic, "after")
    assert producer.flush(60) == 0
    reading = {"group.id": groups[1], "group.protocol": "consumer", "auto.offset.reset": "earliest"}
    with contextlib.closing(Consumer(settings(survivor, user) | reading)) as consumer:
        consumer.subscribe([f"^{prefix}-1.*"])
        assert until(lambda: consumer.poll(0.1)).value() == b"after"
        consumer.commit(asynchronous=False)
    assert sorted(admin.remove(of_user(user))) == sorted(acl(user, *right) for right in rights)
    denial = acl(user, "READ", "TOPIC", topic, permission_type=AclPermissionType.DENY)
    assert admin.allow(acl(user, "READ", "TOPIC", topic), denial) == [0, INVALID_REQUEST]
    limited = Admin(survivor, granter)
    assert limited.allow(acl("x", "READ", "TOPIC", topic), acl("x", "READ", "TOPIC", own)) == [0, CLUSTER_REFUSED]
    assert admin.set_password(user, "another") == 0
    with Wire(survivor) as wire:
        assert scram.Login(user, "another").run(wire)[0] == 0
        assert Partition(wire, topic).produce(RECORD)["error"] == TOPIC_REFUSED


def test_many_wrong_passwords_are_turned_away_and_slow_no_other_account(cluster):
    node = cluster.through("dev")
    user, bystander = Admin(node).new_user(), Admin(node).new_user()

    def error_for(password: str, user: str = user) -> int | None:
        """`None` if the listener closes the connection without an answer."""
        with Wire(node) as wire:
            login = scram.Login(user, password)
            final = login.final(login.begin(wire))
            with contextlib.suppress(EOFError, ConnectionResetError):
                return scram.send(wire, final)[0]
        return None

    errors = []
    with ThreadPoolExecutor(64) as pool:
        until(lambda: errors.extend(pool.map(error_for, ["wrong"] * 64)) or None in errors)
        flood = pool.map(error_for, ["wrong"] * 128)
        assert [error_for(PASSWORD, bystander) for _ in range(10)] == [0] * 10
        assert None in list(flood)
    assert set(errors) == {LOGIN_FAILED, None} and errors.count(LOGIN_FAILED) > 150
    assert error_for(PASSWORD) == 0
