"""Loads a cluster with four kinds of client, and records what each was told. No client is ever restarted."""

import contextlib
import itertools
import queue
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import TypeVar

import confluent_kafka as kafka
import felix
from brokers import PATIENCE_SECONDS, Cluster

STREAM, CACHE = "events", "values"
T = TypeVar("T")
# These leave a broker that has fallen silent within seconds. The others wait for timeouts of their own.
OUR_CLIENTS = ["felixctl", "felixctl-sub", "felixctl-group", "browser", "browser-sub"]


def patiently(connect: Callable[..., T], *arguments: object, **options: object) -> T:
    """On a busy machine, the 41 logins of the published client's first connection can exceed its limit of 10 s."""
    deadline = time.monotonic() + PATIENCE_SECONDS
    while time.monotonic() < deadline:
        with contextlib.suppress(felix.ConnectionError):
            return connect(*arguments, **options)
    return connect(*arguments, **options)


class Load:
    def __init__(self, cluster: Cluster, rate: float) -> None:
        self.cluster, self.pause_seconds = cluster, 1 / rate
        self.scope = (cluster.ready["tenant"], cluster.ready["namespace"])
        self.acknowledged: dict[str, list[str]] = {"python": [], "kafka": [], "felixctl": [], "browser": []}
        readers = ["python-sub", "kafka-group", "felixctl-sub", "felixctl-group", "browser-sub"]
        self.received: dict[str, list[str]] = {name: [] for name in readers}
        self.browser_answers: queue.Queue[str] = queue.Queue()
        self.history: list[dict] = []
        self.writes: Counter[str] = Counter()
        self.errors: Counter[str] = Counter()
        self.crashes: list[str] = []
        # Each round has its own keys, which keeps the search for a linearization short.
        self.round = 0
        self.stopping, self.stopped = threading.Event(), threading.Event()
        self.processes = {
            "felixctl-sub": cluster.spawn("felixctl-sub", ["sub", STREAM, "--from", "earliest"]),
            "felixctl-group": cluster.spawn("felixctl-group", ["group", "consume", STREAM, "workers"]),
        }
        for name in self.processes:
            self.start(name, partial(self.collect, name))
        script = [str(Path(__file__).with_name("browser.mjs")), cluster.ready["gateway_url"], STREAM]
        self.processes["browser"] = cluster.spawn("browser", script, program="node")
        self.start("browser-sub", self.listen_to_browser)
        writers = {"python": self.publish, "kafka": self.produce, "felixctl": self.pipe, "browser": self.browse}
        writers |= {f"keys-{index}": partial(self.use_keys, index) for index in range(3)}
        self.writers = [self.start(name, work) for name, work in writers.items()]
        self.readers = [self.start("python-sub", self.subscribe), self.start("kafka-group", self.consume)]

    def start(self, name: str, work: Callable[[], None]) -> threading.Thread:
        def run() -> None:
            try:
                work()
            except Exception as error:
                self.crashes.append(f"{name}: {error!r}")
                raise

        thread = threading.Thread(target=run, name=name, daemon=True)
        thread.start()
        return thread

    def seen(self) -> dict[str, list[str]]:
        """What each reader has received. Fails when any client has given up."""
        ended = [name for name, process in self.processes.items() if process.poll() is not None]
        assert not self.crashes + ended, f"clients gave up: {self.crashes + ended}"
        return self.received

    def progress(self) -> dict[str, int]:
        """A number for each client, which grows while the client works."""
        seen = self.seen()
        counts = {writer.name: self.writes[writer.name] for writer in self.writers}
        return counts | {name: len(values) for name, values in seen.items()}

    def ticks(self) -> Iterator[int]:
        return itertools.takewhile(lambda _: not self.stopping.wait(self.pause_seconds), itertools.count(1))

    def connect(self, first: int) -> felix.Client:
        ready = self.cluster.ready
        brokers = ready["brokers"][first:] + ready["brokers"][:first]
        return patiently(
            felix.Client,
            brokers,
            tenant_id=ready["tenant"],
            token=ready["token"],
            server_name=ready["server_name"],
            ca_file=ready["ca_file"],
        )

    def acknowledge(self, writer: str, value: str) -> None:
        self.acknowledged[writer].append(value)
        self.writes[writer] += 1

    def publish(self) -> None:
        client = self.connect(0)
        for number in self.ticks():
            try:
                client.publish(*self.scope, STREAM, f"python-{number}".encode())
                self.acknowledge("python", f"python-{number}")
            except felix.FelixError as error:
                self.errors[f"publish: {error}"] += 1

    def subscribe(self) -> None:
        subscription = patiently(self.connect(1).subscribe, *self.scope, STREAM, start="earliest")
        while not self.stopped.is_set():
            if event := subscription.next_event(timeout=1):
                self.received["python-sub"].append(event.payload.decode())
            assert not subscription.closed, "the subscription ended"

    def pipe(self) -> None:
        """felixctl acknowledges all its lines at once, by its exit status."""
        process = self.cluster.spawn(
            "felixctl-pub", ["pub", STREAM, "--idempotent", "--timeout", f"{PATIENCE_SECONDS}s"]
        )
        for number in self.ticks():
            process.stdin.write(f"felixctl-{number}\n".encode())
            self.acknowledged["felixctl"].append(f"felixctl-{number}")
        process.communicate()
        assert process.returncode == 0

    def collect(self, name: str) -> None:
        for value in self.cluster.follow(name):
            self.received[name].append(value)
            # The only sign that `felixctl pub` goes on.
            if name == "felixctl-sub" and value.startswith("felixctl"):
                self.writes["felixctl"] += 1

    def browse(self) -> None:
        for number in self.ticks():
            self.processes["browser"].stdin.write(f"browser-{number}\n".encode())
            if (answer := self.browser_answers.get()) == "acknowledged":
                self.acknowledge("browser", f"browser-{number}")
            else:
                self.errors[f"browser: {answer}"] += 1

    def listen_to_browser(self) -> None:
        for line in self.cluster.follow("browser"):
            kind, _, value = line.partition(" ")
            assert kind != "ended", f"the subscription {line}"
            if kind == "seen":
                self.received["browser-sub"].append(value)
            else:
                self.browser_answers.put(line)

    def kafka_settings(self) -> dict:
        return {"bootstrap.servers": self.cluster.ready["kafka_bootstrap"], "log_level": 2}

    def produce(self) -> None:
        def delivered(error: kafka.KafkaError | None, message: kafka.Message) -> None:
            assert error is None, error
            self.acknowledge("kafka", message.value().decode())

        producer = kafka.Producer(self.kafka_settings() | {"enable.idempotence": True})
        for number in self.ticks():
            producer.produce(STREAM, f"kafka-{number}", on_delivery=delivered)
            producer.poll(0)
        assert producer.flush(PATIENCE_SECONDS) == 0

    def consume(self) -> None:
        consumer = kafka.Consumer(self.kafka_settings() | {"group.id": "readers", "auto.offset.reset": "earliest"})
        consumer.subscribe([STREAM])
        while not self.stopped.is_set():
            for message in consumer.consume(100, 0.2):
                if message.error():
                    self.errors[f"consume: {message.error()}"] += 1
                else:
                    self.received["kafka-group"].append(message.value().decode())
        consumer.close()

    def use_keys(self, index: int) -> None:
        """Writes only after a successful read, because each write of unknown outcome widens the search."""
        client = self.connect(index)
        for number in self.ticks():
            value = number * 10 + index
            if number % 2:
                key = f"cache-{self.round}"
                get, kind, write = client.cache_get, "put", partial(client.cache_put, value=str(value).encode())
            else:
                key = f"counter-{self.round}"
                get, kind, write = client.counter_get, "add", partial(client.counter_add, delta=value)
            if self.record("get", key, 0, get) and self.record(kind, key, value, write):
                self.writes[f"keys-{index}"] += 1

    def record(self, kind: str, key: str, argument: int, call: Callable) -> bool:
        start, result = time.monotonic_ns(), None
        try:
            result = int(call(*self.scope, CACHE, key) or 0)
        except felix.FelixError as error:
            self.errors[f"{kind}: {error}"] += 1
        if result is not None or kind != "get":
            times = {"start": start, "end": time.monotonic_ns()}
            self.history.append({"key": key, "kind": kind, "argument": argument, "result": result} | times)
        return result is not None
