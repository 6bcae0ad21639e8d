"""Moves shards between the brokers of a cluster, by plan and by force. A planned move refuses no request.

Usage: handover.py PROGRAMS [--only WORD] [--moves N]
"""

import argparse
import contextlib
import itertools
import json
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import confluent_kafka as kafka
import felix
from brokers import PATIENCE_SECONDS, Cluster, pause, until


class Clients:
    """Writes to a stream and a cache through the given brokers and reads them. No write is ever repeated."""

    def __init__(self, cluster: Cluster, name: str, brokers: list[str]) -> None:
        self.cluster, self.name = cluster, name
        self.scope = (cluster.ready["tenant"], cluster.ready["namespace"], name)
        self.written: dict[str, list[str]] = {}
        self.waits: list[float] = []
        self.errors: list[str] = []
        self.stopping = threading.Event()
        first = via(cluster, brokers[0])
        self.readers = {
            "sub": ["sub", name, "--from", "earliest", *first],
            "group": ["group", "consume", name, "workers", *first],
            "watch": ["cache", "watch", name, "--key", "last", "--from-offset", "0", *first],
        }
        self.processes = [cluster.spawn(f"{name}-{reader}", command) for reader, command in self.readers.items()]
        self.subscription = self.connect(brokers[0]).subscribe(*self.scope, start="earliest")
        self.pipe = cluster.spawn(f"{name}-pub", ["pub", name, "--timeout", f"{PATIENCE_SECONDS}s", *first])
        self.producer = kafka.Producer(
            {"bootstrap.servers": cluster.ready["kafka_bootstrap"], "enable.idempotence": True, "log_level": 2}
        )
        self.keys = self.connect(brokers[-1])
        writers = {"pipe": self.write_line, "kafka": self.produce, "keys": self.put_and_add}
        writers |= {broker: self.publisher(broker) for broker in brokers}
        self.threads = [self.start(writer, write) for writer, write in writers.items()]
        self.go_on()

    def connect(self, broker: str) -> felix.Client:
        ready = self.cluster.ready
        trust = {"server_name": ready["server_name"], "ca_file": ready["ca_file"]}
        seeds = [self.cluster.nodes[broker]["address"], *ready["brokers"]]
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

        def publish(value: str) -> None:
            began = time.monotonic()
            client.publish(*self.scope, value.encode())
            self.waits.append(time.monotonic() - began)

        return publish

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

        until(lambda: not self.errors and behind(), "writes")
        assert not self.errors, self.errors

    def check(self, also: list[str]) -> None:
        """Every write is stored once and in order, and every reader got all of them."""
        self.stopping.set()
        for thread in self.threads:
            thread.join()
        self.pipe.communicate()
        assert (self.errors, self.pipe.returncode, self.producer.flush(PATIENCE_SECONDS)) == ([], 0, 0), self.errors
        puts = self.written.pop("keys")
        until(lambda: set(also) - set(read(self.cluster, self.name)), "scheduled records")
        log = read(self.cluster, self.name)
        assert sorted(log) == sorted(itertools.chain(also, *self.written.values()))
        for writer, values in self.written.items():
            assert [value for value in log if value.startswith(f"{writer}/")] == values, writer
        assert [self.subscription.next_event(timeout=PATIENCE_SECONDS).payload.decode() for _ in log] == log
        until(lambda: len(log) > len(self.output("sub")), "the subscriber")
        assert self.output("sub") == log
        until(lambda: len(set(log) - set(self.output("group"))), "the group")
        until(lambda: len(puts) > len(self.output("watch")), "the watch")
        assert [line.split()[-1] for line in self.output("watch")] == puts
        for process in self.processes:
            process.kill()
        waits = [round(wait * 1000) for wait in sorted(self.waits)]
        print(f"        {len(waits)} publishes: median {waits[len(waits) // 2]} ms, longest {waits[-5:]} ms")

    def output(self, reader: str) -> list[str]:
        return self.cluster.output(f"{self.name}-{reader}")


def via(cluster: Cluster, broker: str) -> list[str]:
    return ["--forward", "--brokers", cluster.nodes[broker]["address"]]


def read(cluster: Cluster, stream: str) -> list[str]:
    return cluster.run("read", stream, "--from", "earliest").split()


def leader(cluster: Cluster, *shard: str) -> str:
    return json.loads(cluster.run("shard", "info", *shard, "--json"))["leader"]


def others(cluster: Cluster, broker: str) -> list[str]:
    return [name for name in cluster.nodes if name != broker]


def move(cluster: Cluster, to: str, *shard: str) -> None:
    if leader(cluster, *shard) != to:
        cluster.run("shard", "move", *shard, "--to", to, "--wait")


def create(cluster: Cluster, name: str, copies: int) -> None:
    for kind in ("stream", "cache"):
        cluster.run(kind, "create", name, "--replication", str(copies))


def files(cluster: Cluster, broker: str, stream: str) -> list[Path]:
    return list(Path(cluster.nodes[broker]["data_dir"]).glob(f"streams/*/*/{stream}@*/0"))


def moves_refuse_nothing(cluster: Cluster, name: str, copies: int) -> None:
    create(cluster, name, copies)
    clients, scheduled = Clients(cluster, name, list(cluster.nodes)), []
    first = leader(cluster, name)
    for number, to in zip(range(OPTIONS.moves), itertools.cycle([*others(cluster, first), first]), strict=False):
        scheduled.append(f"scheduled/{number}")
        cluster.run("pub", name, scheduled[-1], "--in", "1s")
        for shard in ([name], [name, "--cache"]):
            move(cluster, to, *shard)
        clients.go_on()
    clients.check(scheduled)
    lines = [line for broker in cluster.nodes for line in (cluster.home / f"{broker}.log").read_text().splitlines()]
    errors = [line for line in lines if "ERROR" in line or "panicked" in line]
    assert not errors, errors


def test_a_change_of_leader_refuses_no_request_and_skips_no_record(cluster):
    moves_refuse_nothing(cluster, "led", 3)
    assert sum(cluster.metric(broker, "handovers_total") for broker in cluster.nodes) >= OPTIONS.moves


def test_a_single_copy_moves_away_and_back_under_load_and_leaves_no_files(cluster):
    moves_refuse_nothing(cluster, "single", 1)
    until(lambda: sum(len(files(cluster, broker, "single")) for broker in cluster.nodes) > 1, "old copies to go")


def test_a_subscription_that_begins_during_a_move_gets_the_next_record(cluster):
    cluster.run("stream", "create", "arriving")
    ready = cluster.ready
    trust = {"server_name": ready["server_name"], "ca_file": ready["ca_file"]}
    client = felix.Client(ready["brokers"], tenant_id=ready["tenant"], token=ready["token"], **trust)
    scope, targets = (ready["tenant"], ready["namespace"], "arriving"), list(cluster.nodes) * OPTIONS.moves
    with ThreadPoolExecutor() as pool:
        moves = pool.submit(lambda: [move(cluster, to, "arriving") for to in targets])
        for number in itertools.takewhile(lambda _: not moves.done(), itertools.count()):
            with client.subscribe(*scope) as subscription:
                client.publish(*scope, record := str(number).encode())
                assert subscription.next_event(timeout=PATIENCE_SECONDS).payload == record
        moves.result()


def test_a_broker_that_lost_a_shard_with_a_write_in_flight_serves_it_after_a_move_back(cluster):
    if not cluster.private_network:
        return print("SKIPPED: cutting a broker off needs root")
    cluster.run("stream", "create", "regained")
    first = leader(cluster, "regained")
    pipe = cluster.spawn("regained-pub", ["pub", "regained", *via(cluster, first)])
    pipe.stdin.write(b"before\n")
    until(lambda: not read(cluster, "regained"), "the first record")
    with cluster.fault("partition", first):
        pipe.stdin.write(b"in-flight\n")
        until(lambda: not any(b"in-flight" in copy for copy in cluster.replicas("regained")), "the leader's write")
        pipe.kill()
        until(lambda: leader(cluster, "regained") == first, "the shard to move")
        cluster.run("pub", "regained", "between", "--idempotent", *via(cluster, leader(cluster, "regained")))
    until(lambda: "down" in cluster.run("broker", "ls"), "the broker to return")
    move(cluster, first, "regained")
    cluster.run("pub", "regained", "after", *via(cluster, first))
    assert [value for value in read(cluster, "regained") if value != "in-flight"] == ["before", "between", "after"]


def test_a_broker_that_is_told_to_stop_hands_its_shards_over(cluster):
    create(cluster, "stopping", 3)
    broker = leader(cluster, "stopping")
    move(cluster, broker, "stopping", "--cache")
    rest = others(cluster, broker)
    clients = Clients(cluster, "stopping", [broker, *rest])
    with cluster.fault("terminate", broker):
        assert cluster.brokers[broker].returncode == 0
        clients.go_on()
        successor = leader(cluster, "stopping")
        until(lambda: not cluster.metric(successor, "shards_under_replicated"), "the missing replica to show")
        assert (cluster.metric(successor, "peers"), cluster.metric(successor, "peers_connected")) == (2, 1)
    until(lambda: cluster.metric(successor, "shards_under_replicated"), "the replica to catch up")
    clients.check([])


def test_a_publisher_leaves_a_broker_that_is_cut_off_from_its_cluster(cluster):
    if not cluster.private_network:
        return print("SKIPPED: cutting a broker off needs root")
    cluster.run("stream", "create", "stranded")
    entry = leader(cluster, "stranded")
    reader = ["read", "stranded", "--from", "earliest", *via(cluster, others(cluster, entry)[0])]
    pipe = cluster.spawn("stranded-pub", ["pub", "stranded", "--idempotent", "--timeout", "180s", *via(cluster, entry)])
    pipe.stdin.write(b"before\n")
    until(lambda: not cluster.run(*reader), "the first record")
    with cluster.fault("partition", entry):
        pipe.communicate(b"after\n")
        assert (pipe.returncode, cluster.run(*reader).split()) == (0, ["before", "after"])
    until(lambda: "down" in cluster.run("broker", "ls"), "the broker to return")


def test_a_kafka_producer_keeps_its_order_through_many_moves(cluster):
    cluster.run("stream", "create", "ordered")
    producer = kafka.Producer({"bootstrap.servers": cluster.ready["kafka_bootstrap"], "enable.idempotence": True})
    moves = threading.Thread(target=lambda: [move(cluster, to, "ordered") for to in list(cluster.nodes) * 4])
    moves.start()
    sent = []
    while moves.is_alive():
        sent.append(str(len(sent)))
        producer.produce("ordered", sent[-1])
        producer.poll(0.02)
    assert (producer.flush(PATIENCE_SECONDS), read(cluster, "ordered")) == (0, sent)


def test_a_broker_removes_what_was_deleted_or_dropped_while_it_was_down(cluster):
    for stream in ("deleted", "dropped", "kept"):
        cluster.run("stream", "create", stream)
        cluster.run("pub", stream, "record")
    broker = others(cluster, leader(cluster, "dropped"))[0]
    until(lambda: not all(files(cluster, broker, stream) for stream in ("deleted", "dropped", "kept")), "the copies")
    with cluster.fault("kill", broker):
        until(lambda: "down" not in cluster.run("broker", "info", broker), "the verdict")
        cluster.run("stream", "rm", "deleted", "--yes")
        cluster.run("stream", "set", "dropped", "--replication", "2")
        until(lambda: len(json.loads(cluster.run("shard", "info", "dropped", "--json"))["replicas"]) > 2, "the change")
    until(lambda: files(cluster, broker, "deleted") + files(cluster, broker, "dropped"), "the files to go")
    assert files(cluster, broker, "kept")


def test_records_after_an_accepted_loss_get_offsets_that_were_never_used(cluster):
    cluster.run("stream", "create", "lossy")
    cluster.run("pub", "lossy", "kept")
    first = leader(cluster, "lossy")
    second, survivor = others(cluster, first)
    until(lambda: len(set(cluster.replicas("lossy"))) > 1, "the replicas to be equal")
    with cluster.fault("kill", survivor):
        cluster.run("pub", "lossy", "lost", *via(cluster, first))
        stopped = contextlib.ExitStack()
        for broker in (first, second):
            stopped.enter_context(cluster.fault("kill", broker))
    with stopped:
        until(lambda: cluster.run("broker", "ls").count("down") < 2, "the verdicts")
        cluster.run("shard", "promote", "lossy", "--accept-loss")
        cluster.run("pub", "lossy", "new", "--idempotent", *via(cluster, survivor))
    lines = cluster.run("read", "lossy", "--from", "earliest", "--json").splitlines()
    assert [json.loads(line)["offset"] // 10**9 for line in lines] == [0, 1]
    assert cluster.run("group", "consume", "lossy", "workers", "--count", "2").split() == ["kept", "new"]
    consumer = kafka.Consumer({"bootstrap.servers": cluster.ready["kafka_bootstrap"], "group.id": "lossy"})
    consumer.assign([kafka.TopicPartition("lossy", 0, kafka.OFFSET_BEGINNING)])
    assert [message.value() for message in consumer.consume(2, PATIENCE_SECONDS)] == [b"kept", b"new"]
    consumer.close()
    until(lambda: len(set(cluster.replicas("lossy"))) > 1, "the returning brokers to follow")


def test_an_in_memory_cache_outlasts_the_control_plane_but_is_never_served_twice(cluster):
    cluster.run("cache", "create", "volatile", "--durable", "false")
    owner = leader(cluster, "volatile", "--cache")
    other = others(cluster, owner)[0]
    cluster.run("cache", "put", "volatile", "key", "old")
    cluster.dev.send_signal(signal.SIGSTOP)
    try:
        time.sleep(4)
        assert cluster.run("cache", "get", "volatile", "key", *via(cluster, owner)).strip() == "old"
    finally:
        cluster.dev.send_signal(signal.SIGCONT)
    if not cluster.private_network:
        return print("SKIPPED: cutting a broker off needs root")
    port = cluster.ready["controlplane_url"].rpartition(":")[2]
    cluster.firewall(f"-A OUTPUT -p tcp --dport {port} -m owner --gid-owner {cluster.group(owner)} -j DROP")
    until(lambda: leader(cluster, "volatile", "--cache") == owner, "the shard to move")
    cluster.run("cache", "put", "volatile", "key", "new", *via(cluster, other))
    command = [cluster.felixctl, "cache", "get", "volatile", "key", *via(cluster, owner)]
    answer = subprocess.run(command, env=cluster.environment, capture_output=True, text=True, check=False)
    assert answer.stdout.strip() == "new" or "cut off" in answer.stderr, answer
    cluster.firewall("-F")
    until(lambda: "down" in cluster.run("broker", "ls"), "the broker to return")
    assert cluster.run("cache", "get", "volatile", "key", *via(cluster, owner)).strip() == "new"


def test_a_restored_control_plane_learns_where_a_shard_went_and_costs_no_files(cluster):
    cluster.run("stream", "create", "moved", "--replication", "1")
    cluster.run("pub", "moved", "before")
    source = leader(cluster, "moved")
    ledger, backup = Path(cluster.ready["data_dir"]) / "controlplane", cluster.home / "backup"
    pause(cluster.dev)
    shutil.copytree(ledger, backup)
    cluster.dev.send_signal(signal.SIGCONT)
    move(cluster, others(cluster, source)[0], "moved")
    until(lambda: files(cluster, source, "moved"), "the old copy to go")
    cluster.run("pub", "moved", "after")
    cluster.run("stream", "create", "forgotten")
    cluster.run("pub", "forgotten", "record")
    cluster.dev.terminate()
    cluster.dev.wait()
    shutil.rmtree(ledger)
    backup.rename(ledger)
    (cluster.home / "ready.json").unlink()
    cluster.dev = cluster.spawn("control-plane", cluster.dev.args[1:])
    until(lambda: not (cluster.home / "ready.json").exists(), "the cluster to start")
    cluster.run("pub", "moved", "restored", "--idempotent")
    assert read(cluster, "moved") == ["before", "after", "restored"]
    assert any(files(cluster, broker, "forgotten") for broker in cluster.nodes)


def main() -> None:
    """The tests share one cluster, so the first failure ends the run."""
    tests = [test for name, test in globals().items() if name.startswith("test_") and OPTIONS.only in name]
    home = Path(tempfile.mkdtemp(prefix="felix-handover-"))
    with contextlib.ExitStack() as cleanup:
        cluster = Cluster(OPTIONS.programs.resolve(), home, cleanup)
        for test in tests:
            began = time.monotonic()
            try:
                test(cluster)
            except Exception:
                sys.exit(f"FAILED  {test.__name__}; logs are in {home}\n{traceback.format_exc()}")
            print(f"ok      {test.__name__} ({time.monotonic() - began:.0f} s)", flush=True)
        cluster.dev.terminate()
        cluster.dev.wait()
    shutil.rmtree(home)
    print(f"{len(tests)} passed, 0 failed")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path)
    parser.add_argument("--only", default="")
    parser.add_argument("--moves", type=int, default=3)
    OPTIONS = parser.parse_args()
    main()
