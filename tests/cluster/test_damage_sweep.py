"""Flips one bit in each field of each kind of file, and then has that broker lead.

Each flip has a stream or cache of its own, so one restart tests them all.
"""

import fnmatch
import itertools
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import confluent_kafka as kafka
import pytest

from cluster.flips import FIELDS, HEADERS, PROMISES, batches, flip, ranges, with_checksum, write_with_spare
from rig.cluster import USUAL
from rig.waiting import PATIENCE, nothing, until

VICTIM, OTHER = "dev", "dev-2"
SEGMENT = "[0-9]*.log"
OWN_FILES = ["identity.json", "replication/identity.pem", "replication/broker-id", "replication/promises"]


@pytest.fixture
def cluster(start):
    """A broker that stops must learn in time that it has no successor."""
    return start(3, failure_timeout=USUAL)


class Stream:
    """Records, of which a group has finished two."""

    folder, options = "streams", ()

    def __init__(self, cluster, name):
        self.cluster, self.name = cluster, name

    def create(self, *options):
        self.cluster.run("stream", "create", self.name, "--sync", "on_commit", *options)
        self.move(VICTIM)

    def fill(self):
        self.create()
        for number in range(3):
            self.cluster.publish(self.name, [f"{number}a", f"{number}b"])
        for _ in range(2):
            self.cluster.run("group", "poll", self.name, "workers", "--ack")

    def contents(self):
        (position,) = self.cluster.json("group", "describe", self.name, "workers")["items"]
        return self.records(), position["committed"]

    def records(self):
        return self.cluster.read(self.name, "--format", "%o %k %v\\n")

    def move(self, broker):
        self.cluster.make_leader(broker, self.name, *self.options)

    def files(self, pattern):
        return sorted(self.cluster.brokers[VICTIM].data.glob(f"{self.folder}/*/*/{self.name}@*/0/{pattern}"))


class Purged(Stream):
    def fill(self):
        self.create()
        self.cluster.publish(self.name, ["deleted"])
        self.cluster.run("stream", "purge", self.name, "--yes")
        self.cluster.publish(self.name, ["kept"])

    def contents(self):
        return self.records()


class Trimmed(Purged):
    """Has the file that `trim_before` leaves. No command sends that request, so the test writes the file."""

    def fill(self):
        super().fill()
        until(lambda: self.files("start"), f"{VICTIM} to store the start")
        (start,) = self.files("start")
        write_with_spare(start.with_name("trim-headers"), with_checksum(start.read_bytes()[:8] + b"hello"))


class Compacted(Purged):
    def fill(self):
        self.create("--cleanup", "compact")
        for number in range(3):
            self.cluster.run("pub", self.name, "k" * 20_000, "--key", f"kept-{number}")
            assert self.cluster.attempt("pub", self.name, "--key", "hot", stdin="h" * 400_000).returncode == 0
        for name in self.cluster.brokers:
            manifests = f"streams/*/*/{self.name}@*/0/data/compacted.manifest"
            until(
                lambda name=name, manifests=manifests: list(self.cluster.brokers[name].data.glob(manifests)),
                "the compaction",
            )


class Entities(Stream):
    def fill(self):
        self.create()
        for number in range(3):
            self.cluster.run("commit", self.name, "order", f"event-{number}", "--put", f"key-{number}=value")

    def contents(self):
        return self.records(), [
            self.cluster.run("state", "get", self.name, "order", f"key-{number}") for number in range(3)
        ]


class Cache(Stream):
    folder, options = "caches", ("--cache",)

    def fill(self):
        self.cluster.create_cache(name=self.name, sync="on_commit")
        self.move(VICTIM)
        for number in range(2):
            self.cluster.run("counter", "add", self.name, "visits", "21")
            self.cluster.run("cache", "put", self.name, f"key-{number}", f"value-{number}")

    def contents(self):
        values = [self.cluster.run("cache", "get", self.name, f"key-{number}") for number in range(2)]
        return values, self.cluster.run("counter", "get", self.name, "visits")


class KafkaGroup(Stream):
    """The shard of `_groups` that holds a group's position. No two groups of a sweep share one."""

    choosing, taken = threading.Lock(), set()

    def fill(self):
        self.create()
        self.cluster.publish(self.name, "abc")
        with self.choosing:
            shards = (self.commit_as(f"{self.name}-{number}-x") for number in itertools.count())
            self.shard = next(shard for shard in shards if shard not in self.taken)
            self.taken.add(self.shard)

    def commit_as(self, group):
        """Returns the directory of the group's shard."""
        self.group = group
        consumer = self.consumer()
        for offset in (1, 2):
            consumer.commit(offsets=[kafka.TopicPartition(self.name, 0, offset)], asynchronous=False)
        consumer.close()

        def shards():
            logs = self.cluster.brokers[VICTIM].data.glob(f"streams/_felix/_system/_groups@*/*/data/{SEGMENT}")
            return [log.parents[1] for log in logs if group.encode() in log.read_bytes()]

        until(shards, f"{VICTIM} to copy the position")
        return shards()[0]

    def consumer(self):
        addresses = self.cluster.kafka_bootstrap
        return kafka.Consumer({"bootstrap.servers": addresses, "group.id": self.group, "log_level": 0})

    def contents(self):
        consumer = self.consumer()
        (position,) = consumer.committed([kafka.TopicPartition(self.name, 0)], PATIENCE)
        consumer.close()
        return position.offset

    def move(self, broker):
        if hasattr(self, "shard"):
            self.cluster.make_leader(broker, "_felix/_system/_groups", "--shard", self.shard.name)

    def files(self, pattern):
        return sorted(self.shard.glob(pattern))


def all_flips():
    """For each kind of file, a list of: the kind of shard, the file's pattern, and the bytes to choose from."""
    logs = [(Stream, "data"), (Stream, "group"), (Cache, "data"), (Compacted, "data"), (KafkaGroup, "data")]
    kinds = [[(kind, f"{log}/{SEGMENT}", field) for field in FIELDS.values()] for kind, log in logs]
    owners = {"start": (Purged, "start"), "index": (Cache, "index"), "state": (Entities, "state")}
    owners |= {"producers.snapshot": (Stream, "producers.snapshot"), "trim-headers": (Trimmed, "trim-headers")}
    owners |= {name: (Stream, f"data/{name}") for name in ("durable.mark", "append.times")}
    for name, sizes in HEADERS.items():
        kind, pattern = owners.get(name, (Compacted, f"data/{name}"))
        kinds.append([(kind, pattern, field) for field in ranges(sizes)])
    whole = [(Purged, "start.spare"), (Compacted, "data/*.spare")]
    return kinds + [[(kind, pattern, None)] for kind, pattern in whole]


class Sweep:
    def __init__(self, cluster, flips):
        self.cluster, self.flips, self.dice = cluster, flips, random.Random(1)
        self.shards = [kind(cluster, f"{kind.__name__.lower()}-{number}-x") for number, (kind, *_) in enumerate(flips)]
        self.each(lambda shard: shard.fill())
        self.expected = self.each(lambda shard: shard.contents())

    def each(self, action):
        with ThreadPoolExecutor(4) as pool:
            return list(pool.map(action, self.shards))

    def write_snapshots(self):
        """A leader saves its snapshots when it stops and has no successor."""
        self.each(lambda shard: shard.move(VICTIM))
        dated = [shard for shard, flipped in zip(self.shards, self.flips, strict=True) if "append.times" in flipped[1]]

        def is_dated(shard):
            # An earlier round's damage leaves the file empty.
            return any(file.stat().st_size for file in shard.files("data/append.times"))

        until(lambda: nothing([shard.name for shard in dated if not is_dated(shard)]), "a retention sweep")
        self.cluster.kill(*self.cluster.others(VICTIM))
        self.cluster.stop(VICTIM)
        for name in self.cluster.brokers:
            self.cluster.start(name)

    def choose(self, shard, pattern, field):
        files = shard.files(pattern)
        assert files, f"{shard.name} has no {pattern}"
        start = self.dice.choice(batches(files[0])) if pattern.endswith(SEGMENT) and field else 0
        return files[0], start + self.dice.choice(field or range(files[0].stat().st_size))

    def play(self, leader, is_running, suffix):
        """Returns the longest time from asking the damaged broker to lead until it has read right."""
        cluster = self.cluster
        self.write_snapshots()
        self.each(lambda shard: shard.move(leader))
        members = cluster.run("broker", "ls", "-o", "name"), (cluster.brokers[VICTIM].data / OWN_FILES[2]).read_bytes()
        if not is_running:
            cluster.kill(VICTIM)
            cluster.brokers[VICTIM].remove_write_ahead()
        places = [self.choose(shard, *flipped[1:]) for shard, flipped in zip(self.shards, self.flips, strict=True)]
        for name in OWN_FILES:
            file = cluster.brokers[VICTIM].data / (name if name.endswith("promises") else name + suffix)
            places.append((file, self.dice.randrange(file.stat().st_size)))
        intact = {place: flip(*place, self.dice.randrange(8)) for place in places}
        if not is_running:
            cluster.start(VICTIM)
        longest = max(self.each(self.lead_and_read))

        # Damage that no read has needed yet is found at the next start. A wrong generation shows only when its batch is
        # read or compared, so the caches have to read their whole logs.
        cluster.kill(VICTIM)
        for index in cluster.brokers[VICTIM].data.glob("caches/*/*/*/0/index"):
            index.unlink()
        cluster.start(VICTIM)
        self.each(self.lead_and_read)
        for (file, position), byte in intact.items():
            if any(
                fnmatch.fnmatch(file.name, kept)
                for kept in (SEGMENT, "*.spare", "identity.*", "*.manifest", "start", "trim-*")
            ):
                assert file.read_bytes()[position : position + 1] == byte, (file, position)
        assert members == (
            cluster.run("broker", "ls", "-o", "name"),
            (cluster.brokers[VICTIM].data / OWN_FILES[2]).read_bytes(),
        )
        return longest

    def lead_and_read(self, shard):
        began, expected = time.monotonic(), self.expected[self.shards.index(shard)]
        # A leader answers from memory, so it opens the shard again first.
        shard.move(OTHER)
        shard.move(VICTIM)
        assert shard.contents() == expected, shard.name
        return time.monotonic() - began


def sweep(cluster, flips, rounds):
    played = Sweep(cluster, flips)
    for state, role in rounds:
        suffix = ".spare" if (state, role) == ("running", "leader") else ""
        seconds = played.play(VICTIM if role == "leader" else OTHER, state == "running", suffix)
        print(f"{len(flips)} flips on a {state} {role}: the slowest shard read right after {seconds:.1f} s")


def test_a_flipped_bit_in_any_kind_of_file_changes_no_answer(cluster):
    dice = random.Random(1)
    sweep(cluster, [dice.choice(kind) for kind in all_flips()], [("running", "follower"), ("stopped", "leader")])


def test_a_flipped_bit_in_the_pending_cut_of_a_single_copy_moves_no_group(cluster):
    """Only a single copy has a `group-cut`, and only while its group log cannot be opened."""
    shard = Stream(cluster, "single")
    shard.create("--replication", "1")
    cluster.publish(shard.name, "abcdef")
    for _ in range(4):
        cluster.run("group", "poll", shard.name, "workers", "--ack")
    expected = shard.contents()
    cluster.stop(VICTIM)
    cut = shard.files("group")[0].with_name("group-cut")
    end = len(expected[0]) + int(expected[0][0].split()[0])
    write_with_spare(cut, end.to_bytes(8, "big"))
    flip(cut, 7, end.bit_length() - 1)
    cluster.start(VICTIM)
    assert shard.contents() == expected
    assert "a damaged file is read from its spare" in cluster.log(VICTIM)


@pytest.mark.long
@pytest.mark.timeout(2 * 3600)
def test_a_flipped_bit_in_any_field_changes_no_answer(cluster):
    rounds = itertools.product(("running", "stopped"), ("follower", "leader"))
    sweep(cluster, [flipped for kind in all_flips() for flipped in kind], rounds)


@pytest.mark.long
@pytest.mark.timeout(2 * 3600)
def test_a_flipped_bit_in_any_field_of_the_promises_changes_no_answer(cluster):
    played = Sweep(cluster, [(Stream,), (Cache,)])
    promises, brokers = cluster.brokers[VICTIM].data / OWN_FILES[3], cluster.run("broker", "ls", "-o", "name")
    for field, leader, is_running in itertools.product(ranges(PROMISES), (VICTIM, OTHER), (True, False)):
        played.each(lambda shard, leader=leader: shard.move(leader))
        if not is_running:
            cluster.kill(VICTIM)
        flip(promises, played.dice.choice(field), played.dice.randrange(8))
        cluster.kill(VICTIM)
        cluster.start(VICTIM)
        played.each(played.lead_and_read)
    assert cluster.run("broker", "ls", "-o", "name") == brokers
