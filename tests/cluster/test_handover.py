"""Moves shards between brokers by plan. A planned move refuses no request."""

import itertools
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import confluent_kafka as kafka
import felix
import pytest

from cluster.placement import files, leader, move
from rig.cluster import Cluster
from rig.waiting import PATIENCE, nothing, until

MOVES = 3


@pytest.fixture(scope="module")
def calm(tmp_path_factory):
    """Three brokers that meet no fault, so that any error in their logs comes from a move."""
    with Cluster(tmp_path_factory.mktemp("handover"), 3) as cluster:
        yield cluster


class Clients:
    """Writes to a stream and a cache through the given brokers and reads them. No write is ever repeated."""

    def __init__(self, cluster: Cluster, name: str, brokers: list[str]) -> None:
        self.cluster, self.name = cluster, name
        self.scope = (cluster.ready["tenant"], cluster.ready["namespace"], name)
        self.written: dict[str, list[str]] = {}
        self.errors: list[str] = []
        self.stopping = threading.Event()
        cluster.cleanup.callback(self.stopping.set)
        first = cluster.via(brokers[0])
        self.readers = {
            "sub": ["sub", name, "--from", "earliest", *first],
            "group": ["group", "consume", name, "workers", *first],
            "watch": ["cache", "watch", name, "--key", "last", "--from-offset", "0", *first],
        }
        self.processes = [cluster.spawn(f"{name}-{role}", ["felixctl", *words]) for role, words in self.readers.items()]
        self.subscription = self.connect(brokers[0]).subscribe(*self.scope, start="earliest")
        self.pipe = cluster.spawn(f"{name}-pub", ["felixctl", "pub", name, "--timeout", f"{PATIENCE}s", *first])
        self.producer = kafka.Producer(
            {"bootstrap.servers": cluster.kafka_bootstrap, "enable.idempotence": True, "log_level": 2}
        )
        self.keys = self.connect(brokers[-1])
        writers = {"pipe": self.write_line, "kafka": self.produce, "keys": self.put_and_add}
        writers |= {broker: self.publisher(broker) for broker in brokers}
        self.threads = [self.start(writer, write) for writer, write in writers.items()]
        self.go_on()

    def connect(self, broker: str) -> felix.Client:
        ready = self.cluster.ready
        trust = {"server_name": ready["server_name"], "ca_file": ready["ca_file"]}
        seeds = [self.cluster.brokers[broker].address, *ready["brokers"]]
        return felix.Client(seeds, tenant_id=ready["tenant"], token=ready["token"], **trust)

    def start(self, writer: str, write: Callable[[str], None]) -> threading.Thread:
        values = self.written[writer] = []

        def repeat() -> None:
            try:
                while not self.stopping.wait(0.05):
                    write(value := f"{writer}/{len(values)}")
                    values.append(value)
            except Exception as error:
                self.errors.append(f"{writer}: {error!r}")

        thread = threading.Thread(target=repeat, daemon=True)
        thread.start()
        return thread

    def publisher(self, broker: str) -> Callable[[str], None]:
        client = self.connect(broker)
        return lambda value: client.publish(*self.scope, value.encode())

    def write_line(self, value: str) -> None:
        self.pipe.stdin.write(f"{value}\n".encode())

    def produce(self, value: str) -> None:
        self.producer.produce(self.name, value)
        self.producer.poll(0)

    def put_and_add(self, value: str) -> None:
        self.keys.cache_put(*self.scope, "last", value.encode())
        assert self.keys.cache_get(*self.scope, "last") == value.encode()
        assert self.keys.counter_add(*self.scope, "count", 1) == len(self.written["keys"]) + 1

    def go_on(self) -> None:
        goal = {writer: len(values) + 3 for writer, values in self.written.items()}

        def behind() -> list[str]:
            return [name for name in goal if len(self.written[name]) < goal[name]]

        until(lambda: self.errors or nothing(behind()), "writes")
        assert not self.errors, self.errors

    def check(self, also: list[str]) -> None:
        """Every write is stored once and in order, and every reader got all of them."""
        self.stopping.set()
        for thread in self.threads:
            thread.join()
        self.pipe.communicate()
        assert (self.errors, self.pipe.returncode, self.producer.flush(PATIENCE)) == ([], 0, 0), self.errors
        puts = self.written.pop("keys")
        until(lambda: nothing(set(also) - set(self.cluster.read(self.name))), "scheduled records")
        log = self.cluster.read(self.name)
        assert sorted(log) == sorted(itertools.chain(also, *self.written.values()))
        for writer, values in self.written.items():
            assert [value for value in log if value.startswith(f"{writer}/")] == values, writer
        assert [self.subscription.next_event(timeout=PATIENCE).payload.decode() for _ in log] == log
        until(lambda: len(self.output("sub")) >= len(log), "the subscriber")
        assert self.output("sub") == log
        until(lambda: nothing(len(set(log) - set(self.output("group")))), "the group")
        until(lambda: len(self.output("watch")) >= len(puts), "the watch")
        assert [line.split()[-1] for line in self.output("watch")] == puts
        for process in self.processes:
            process.kill()

    def output(self, reader: str) -> list[str]:
        return self.cluster.output(f"{self.name}-{reader}")


def create(cluster: Cluster, name: str, copies: int) -> None:
    for kind in ("stream", "cache"):
        cluster.run(kind, "create", name, "--replication", str(copies))


def moves_refuse_nothing(cluster: Cluster, name: str, copies: int) -> None:
    create(cluster, name, copies)
    clients, scheduled = Clients(cluster, name, list(cluster.brokers)), []
    first = leader(cluster, name)
    for number, to in zip(range(MOVES), itertools.cycle([*cluster.others(first), first]), strict=False):
        scheduled.append(f"scheduled/{number}")
        cluster.run("pub", name, scheduled[-1], "--in", "1s")
        for shard in ([name], [name, "--cache"]):
            move(cluster, to, *shard)
        clients.go_on()
    clients.check(scheduled)
    lines = [line for broker in cluster.brokers for line in cluster.log(broker).splitlines()]
    errors = [line for line in lines if "ERROR" in line or "panicked" in line]
    assert not errors, errors


def test_a_change_of_leader_refuses_no_request_and_skips_no_record(calm):
    def handovers():
        return sum(broker.metric("felix_broker_handovers_total") for broker in calm.brokers.values())

    before = handovers()
    moves_refuse_nothing(calm, "led", 3)
    assert handovers() >= before + MOVES


def test_a_single_copy_moves_away_and_back_under_load_and_leaves_no_files(calm):
    moves_refuse_nothing(calm, "single", 1)
    until(lambda: sum(len(files(calm, broker, "single")) for broker in calm.brokers) <= 1, "old copies to go")


def test_a_subscription_that_begins_during_a_move_gets_the_next_record(calm):
    calm.run("stream", "create", "arriving")
    ready = calm.ready
    trust = {"server_name": ready["server_name"], "ca_file": ready["ca_file"]}
    client = felix.Client(ready["brokers"], tenant_id=ready["tenant"], token=ready["token"], **trust)
    scope, targets = (ready["tenant"], ready["namespace"], "arriving"), list(calm.brokers) * MOVES
    with ThreadPoolExecutor() as pool:
        moves = pool.submit(lambda: [move(calm, to, "arriving") for to in targets])
        for number in itertools.takewhile(lambda _: not moves.done(), itertools.count()):
            with client.subscribe(*scope) as subscription:
                client.publish(*scope, record := str(number).encode())
                assert subscription.next_event(timeout=PATIENCE).payload == record
        moves.result()


def test_a_broker_that_is_told_to_stop_hands_its_shards_over(cluster):
    create(cluster, "stopping", 3)
    broker = leader(cluster, "stopping")
    move(cluster, broker, "stopping", "--cache")
    rest = cluster.others(broker)
    clients = Clients(cluster, "stopping", [broker, *rest])
    with cluster.fault("stop", broker):
        assert cluster.brokers[broker].process.returncode == 0
        clients.go_on()
        metric = cluster.brokers[leader(cluster, "stopping")].metric
        until(lambda: metric("felix_broker_shards_under_replicated"), "the missing replica to show")
        assert (metric("felix_broker_peers"), metric("felix_broker_peers_connected")) == (2, 1)
    until(lambda: nothing(metric("felix_broker_shards_under_replicated")), "the replica to catch up")
    clients.check([])


def test_a_kafka_producer_keeps_its_order_through_many_moves(calm):
    calm.run("stream", "create", "ordered")
    producer = kafka.Producer({"bootstrap.servers": calm.kafka_bootstrap, "enable.idempotence": True})
    sent = []
    with ThreadPoolExecutor() as pool:
        moves = pool.submit(lambda: [move(calm, to, "ordered") for to in list(calm.brokers) * 4])
        while not moves.done():
            sent.append(str(len(sent)))
            producer.produce("ordered", sent[-1])
            producer.poll(0.02)
        moves.result()
    assert (producer.flush(PATIENCE), calm.read("ordered")) == (0, sent)
