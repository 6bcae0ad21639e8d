"""Loads a cluster, and finds out without its own reports whether every shard works and has its copies."""

import contextlib
import itertools
import json
import threading
from concurrent.futures import ThreadPoolExecutor

import confluent_kafka as kafka
from confluent_kafka.admin import AdminClient

from rig.waiting import PATIENCE

STREAMS = {"synced": "on_commit", "periodic": "periodic"}
CACHE = "config"
GROUPS = "_felix/_system/_groups"
GROUPS_SHARDS = 16
TRANSACTIONS = "_felix/_system/_transactions"
MASK = (1 << 64) - 1


def key_hash(key):
    """The native hash of a key: FNV-1a, then the finaliser of SplitMix64."""
    value = 0xCBF29CE484222325
    for byte in key:
        value = (value ^ byte) * 0x100000001B3 & MASK
    value = (value ^ value >> 30) * 0xBF58476D1CE4E5B9 & MASK
    value = (value ^ value >> 27) * 0x94D049BB133111EB & MASK
    return value ^ value >> 31


class Probe:
    def __init__(self, cluster):
        self.cluster, self.rounds = cluster, itertools.count(1)
        cluster.run("stream", "rm", "orders", "--yes")
        cluster.run("cache", "rm", "stats", "--yes")
        for stream, sync in STREAMS.items():
            cluster.run("stream", "create", stream, "--sync", sync)
        self.wanted = dict.fromkeys([*STREAMS, CACHE, GROUPS, TRANSACTIONS], 3)
        self.acknowledged = {name: set() for name in [*STREAMS, CACHE]}
        self.consumed = set()
        # A broker that is cut off from the cluster still accepts clients, and would hide the state of the shards.
        self.cut_off = None
        # One Kafka group on each shard of the internal stream, and the last offset that it is known to have committed.
        names = (f"group-{number}" for number in range(400))
        tenant = cluster.ready["tenant"]
        by_shard = {key_hash(f"{tenant}\0{name}".encode()) % GROUPS_SHARDS: name for name in names}
        self.committed = dict.fromkeys(by_shard.values(), -1)
        self.settings = {"bootstrap.servers": cluster.kafka_bootstrap, "log_level": 0}
        self.stopping = threading.Event()
        self.producer = threading.Thread(target=self.produce, daemon=True)
        self.producer.start()
        cluster.cleanup.callback(self.stopping.set)

    def produce(self):
        """Writes to every stream all the time. A record that fails is not sent again."""

        def delivered(error, message):
            if error is None:
                self.acknowledged[message.topic()].add(message.value().decode())

        producer = kafka.Producer(self.settings | {"acks": "all", "message.timeout.ms": 10_000})
        for number in itertools.takewhile(lambda _: not self.stopping.wait(0.05), itertools.count()):
            for stream in STREAMS:
                producer.produce(stream, f"load-{number}", on_delivery=delivered)
            producer.poll(0)
        producer.flush(PATIENCE)

    def problems(self):
        """Writes and reads every shard, then looks for what it wrote in the brokers' files."""
        number = next(self.rounds)
        token = f"probe-{number}-end"
        with ThreadPoolExecutor() as pool:
            tries = {name: pool.submit(self.try_stream, name, token) for name in STREAMS}
            tries[CACHE] = pool.submit(self.try_cache, token)
            tries[GROUPS] = pool.submit(self.try_groups, token, number)
        failed = [f"{name} fails" for name, attempt in tries.items() if not attempt.result()]
        return failed or self.short_of_copies(token)

    def attempt(self, *command):
        brokers = ",".join(self.cluster.brokers[name].address for name in self.cluster.others(self.cut_off))
        return self.cluster.attempt(*command, "--brokers", brokers, timeout="4s")

    def output(self, *command):
        result = self.attempt(*command)
        return result.stdout if result.returncode == 0 else None

    def try_stream(self, stream, token):
        if self.output("pub", stream, token) is None:
            return False
        self.acknowledged[stream].add(token)
        if stream == "synced":
            self.consume()
        return token in (self.output("read", stream, "--last", "500") or "")

    def consume(self):
        poll = ["group", "poll", "synced", "workers", "--max", "1000", "--visibility", "5s", "--ack", "--json"]
        lines = self.attempt(*poll).stdout.splitlines()
        self.consumed.update(json.loads(line)["value"] for line in lines)

    def try_cache(self, token):
        if self.output("cache", "put", CACHE, token, token) is None:
            return False
        self.acknowledged[CACHE].add(token)
        return token in (self.output("cache", "get", CACHE, token) or "")

    def try_groups(self, token, offset):
        admin, position = AdminClient(self.settings), [kafka.TopicPartition("synced", 0, offset, token)]
        answers = {}
        for group in self.committed:
            request = [kafka.ConsumerGroupTopicPartitions(group, position)]
            answers |= admin.alter_consumer_group_offsets(request, request_timeout=4)
        for group, answer in answers.items():
            if answer.exception() is None and answer.result().topic_partitions[0].error is None:
                self.committed[group] = offset
        return set(self.committed.values()) == {offset} == set(self.positions(admin, 4).values())

    def positions(self, admin, timeout):
        answers = {}
        for group in self.committed:
            request = [kafka.ConsumerGroupTopicPartitions(group, [kafka.TopicPartition("synced", 0)])]
            answers |= admin.list_consumer_group_offsets(request, request_timeout=timeout)
        return {
            group: -1 if answer.exception() else answer.result().topic_partitions[0].offset
            for group, answer in answers.items()
        }

    def short_of_copies(self, token):
        short = []
        for shard in self.cluster.json("shard", "ls")["items"]:
            name = shard["stream"] if shard["stream"] in (GROUPS, TRANSACTIONS) else shard["stream"].rpartition("/")[2]
            pattern = f"*/*/*/{name.rpartition('/')[2]}@*/{shard['shard']}/data/[0-9]*.log"
            replicas = set(shard["replicas"]) & set(self.cluster.brokers)
            # The probe starts no transactions, so any segment counts as a copy of their shards.
            text = "" if name == TRANSACTIONS else token
            if sum(self.holds(broker, pattern, text) for broker in replicas) < self.wanted[name]:
                short.append(f"{name}/{shard['shard']} lacks copies")
        return short

    def holds(self, broker, pattern, token):
        with contextlib.suppress(FileNotFoundError):
            return any(
                token.encode() in segment.read_bytes() for segment in self.cluster.brokers[broker].data.glob(pattern)
            )
        return False

    def check_nothing_is_lost(self):
        """Call it on a healthy cluster."""
        for stream in STREAMS:
            acknowledged = set(self.acknowledged[stream])
            assert acknowledged - set(self.cluster.read(stream)) == set(), stream
        keys = self.cluster.run("cache", "ls-keys", CACHE, "--limit", "1000000")
        assert [key for key in self.acknowledged[CACHE] if key not in keys] == []
        positions = self.positions(AdminClient(self.settings), PATIENCE)
        assert [group for group, offset in self.committed.items() if positions[group] < offset] == []

    def unconsumed(self):
        """How many acknowledged records the native group has not been given yet."""
        self.consume()
        return len(self.acknowledged["synced"] - self.consumed)
