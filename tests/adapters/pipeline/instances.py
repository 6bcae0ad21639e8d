"""What the pipeline tests share: brokers, instances, webhooks, and a count of what arrived."""

from __future__ import annotations

import contextlib
import itertools
import json
import pathlib
import re
import signal
import socket
import subprocess
import threading
import urllib.request
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from rig.cluster import Cluster
from rig.kafka.protocol import Partition
from rig.kafka.wire import Wire
from rig.processes import PROGRAMS, ROOT, Home, scratch
from rig.waiting import until

PROGRAM = PROGRAMS / "felix-pipeline"
SECONDS = 100
NAMES = itertools.count()
QUIET = {"log_level": 0}


@dataclass
class Kafka:
    """Any Kafka broker, as its clients see it."""

    bootstrap: str
    # The broker's default, which is three copies on three Felix brokers.
    replicas: int = -1
    # Starts the name of each new topic. On Felix it chooses the namespace.
    prefix: str = ""

    def topic(self, partitions: int = 3, name: str = "", **config: str) -> str:
        name = name or f"{self.prefix}piped{next(NAMES)}"
        admin = AdminClient({"bootstrap.servers": self.bootstrap, **QUIET})
        admin.create_topics([NewTopic(name, partitions, self.replicas, config=config)])[name].result(SECONDS)
        until(lambda: self.partitions(name))
        return name

    def partitions(self, topic: str) -> list[int]:
        admin = AdminClient({"bootstrap.servers": self.bootstrap, **QUIET})
        return sorted(admin.list_topics(timeout=SECONDS).topics.get(topic, NoTopic).partitions)

    def produce(self, topic: str, records: list[dict]) -> None:
        settings = {"partitioner": "murmur2_random", "enable.idempotence": True, "message.max.bytes": 10**7}
        producer, errors = Producer({"bootstrap.servers": self.bootstrap, **settings, **QUIET}), []
        for record in records:
            producer.produce(topic, on_delivery=lambda error, _: errors.append(error), **record)
        assert producer.flush(SECONDS) == 0
        assert not any(errors), set(errors)

    def numbered(self, topic: str, numbers: range, poison: tuple[int, ...] = ()) -> None:
        """Records that carry their number. Each key stays in one of three partitions."""
        values = {n: b"poison" if n in poison else json.dumps({"n": n}) for n in numbers}
        self.produce(topic, [{"key": f"k{n % 12}", "value": value, "partition": n % 3} for n, value in values.items()])

    @contextlib.contextmanager
    def consumer(self, group: str) -> Iterator[Consumer]:
        settings = {"group.id": group, "enable.auto.commit": False, "enable.partition.eof": True}
        settings |= {"bootstrap.servers": self.bootstrap, "fetch.wait.max.ms": 10, **QUIET}
        with contextlib.closing(Consumer(settings)) as consumer:
            yield consumer

    def read(self, topic: str) -> list[Message]:
        unread, records = set(self.partitions(topic)), []
        with self.consumer("reader") as consumer:
            consumer.assign([TopicPartition(topic, index, OFFSET_BEGINNING) for index in unread])
            while unread:
                message = consumer.poll(SECONDS)
                assert message is not None
                if not message.error():
                    records.append(message)
                elif message.error().code() == KafkaError._PARTITION_EOF:
                    unread.discard(message.partition())
        return records

    def commit(self, group: str, offsets: list[TopicPartition]) -> None:
        """librdkafka does not repeat a commit whose connection or coordinator was not ready."""

        def commits() -> bool:
            with self.consumer(group) as consumer, contextlib.suppress(KafkaException):
                return not any(done.error for done in consumer.commit(offsets=offsets, asynchronous=False))
            return False

        until(commits, f"the commit of {group}")

    def committed(self, group: str, topic: str) -> list[int]:
        with self.consumer(group) as consumer:
            asked = [TopicPartition(topic, index) for index in self.partitions(topic)]
            return [max(found.offset, 0) for found in consumer.committed(asked, SECONDS)]

    def offsets(self, topic: str, partition: int = 0) -> list[int]:
        """The offset of each record. They are not consecutive in a replicated partition."""
        with Wire(SimpleNamespace(kafka_bootstrap=self.bootstrap)) as wire:
            return Partition(wire, topic, partition).offsets()

    def stream(self, topic: str) -> str:
        """A topic's name inside its Felix namespace."""
        return topic.removeprefix(self.prefix)

    def place(self, topic: str, partition: int, index: int, kind: str = "topic") -> str:
        """How a pipeline with this kind of source names the record with this index."""
        name = self.stream(topic) if kind == "stream" else topic
        return f"{name}/{partition}/{self.offsets(topic, partition)[index]}"

    def passed(self, group: str, topic: str) -> list[int]:
        """How many records of each partition lie before the group's offset."""
        return [bisect_left(self.offsets(topic, index), at) for index, at in enumerate(self.committed(group, topic))]


def kafka_of(server) -> Kafka:
    """Apache Kafka, or the listener and the namespace of a Felix cluster."""
    return Kafka(server.kafka_bootstrap, prefix=server.topic("") if isinstance(server, Cluster) else "")


class NoTopic:
    partitions = ()


@dataclass
class Tally:
    lost: int
    duplicates: int
    reordered: int


def tally(records: list[Message], wanted: set[int]) -> Tally:
    """Counts loss, duplicates, and first copies that came behind a later record of their source partition."""
    copies, newest, reordered = Counter(), {}, 0
    for record in records:
        number = json.loads(record.value())["n"]
        assert number in wanted, f"{number} should not have arrived"
        copies[number] += 1
        if copies[number] == 1:
            lane = (number % 3, record.partition())
            reordered += number < newest.get(lane, -1)
            newest[lane] = max(number, newest.get(lane, -1))
    return Tally(len(wanted - set(copies)), len(records) - len(copies), reordered)


class Pipeline(contextlib.ExitStack):
    """A pipeline file and its running instances. The file may name a stream of the node's namespace by its topic."""

    def __init__(self, node: Cluster | None = None, **file: object) -> None:
        super().__init__()
        self.name = f"pipeline{next(NAMES)}"
        self.directory = self.enter_context(scratch())
        self.file = self.directory / "pipeline.yaml"
        self.settings = {"name": self.name, "commit_interval": "200ms", "admin": {"listen": "127.0.0.1:0"}}
        self.home = self.enter_context(Home(self.directory))
        self.environment = self.home.environment | (environment_of(node) if node else {})
        self.node = node
        self.instances: list[Instance] = []
        self.edit(**file)

    def edit(self, **file: object) -> None:
        self.settings |= file
        text = json.dumps(self.settings, indent=1)
        self.file.write_text(text.replace(f'"stream": "{self.node.topic("")}', '"stream": "') if self.node else text)

    def start(self) -> Instance:
        name = f"instance{len(self.instances)}"
        process = self.home.spawn(name, [PROGRAM, "run", self.file], self.environment)
        self.instances.append(Instance(self.home, name, process))
        return self.instances[-1]

    def command(self, *words: str, more: tuple[str, ...] = (), code: int = 0) -> str:
        command = [PROGRAM, *words, self.file, *more]
        done = subprocess.run(command, env=self.environment, capture_output=True, text=True, timeout=SECONDS)
        assert done.returncode == code, done
        return done.stdout if code == 0 else done.stdout + done.stderr

    def __exit__(self, *error: object) -> bool:
        if error[0]:
            for instance in self.instances:
                print(instance.log()[-3000:])
        return super().__exit__(*error)


class Instance:
    def __init__(self, home: Home, name: str, process: subprocess.Popen) -> None:
        self.home, self.name, self.process = home, name, process
        home.started(name, process, lambda: '"started"' in self.log())
        self.admin = re.search(r'"address":"([^"]+)"', self.log())[1]

    def log(self) -> str:
        return self.home.log(self.name)

    def get(self, path: str) -> str:
        with urllib.request.urlopen(f"http://{self.admin}/{path}", timeout=SECONDS) as answer:
            return answer.read().decode()

    def metric(self, name: str) -> float:
        found = re.findall(rf"^felix_pipeline_{re.escape(name)}(?:{{.*}})? (\S+)$", self.get("metrics"), re.M)
        return sum(map(float, found))

    def lanes(self) -> list[dict]:
        return json.loads(self.get("status"))["partitions"]

    def blocked(self) -> list[dict]:
        return [blocked for lane in self.lanes() for blocked in lane["blocked"]]

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def stop(self) -> None:
        self.process.send_signal(signal.SIGTERM)
        assert self.process.wait(SECONDS) == 0, f"the instance ended with {self.process.returncode}"


def environment_of(node: Cluster) -> dict[str, str]:
    return {
        "FELIX_BROKERS": ",".join(node.addresses),
        "FELIX_NAMESPACE": node.namespace,
        "FELIX_AUTH_TENANT": node.tenant,
        "FELIX_AUTH_TOKEN": node.token,
        "FELIX_CA_FILE": node.ca_file,
        "FELIX_SERVER_NAME": node.server_name,
    }


def between_streams(node: Cluster, source: str, destinations: list[dict], **more: object) -> Pipeline:
    return Pipeline(node, source={"stream": source, "session_timeout": "6s"}, destinations=destinations, **more)


def await_commit(pipeline: Pipeline, count: int) -> None:
    kafka = kafka_of(pipeline.node)

    def passed(row: dict) -> int:
        topic = kafka.prefix + kafka.stream(row["topic"])
        return bisect_left(kafka.offsets(topic, row["partition"]), row["committed"] or 0)

    def committed() -> int:
        return sum(map(passed, json.loads(pipeline.command("status", "--json"))["partitions"]))

    until(lambda: committed() == count, f"a commit of {count} records")


def guide_blocks(heading: str) -> dict[str, str]:
    section = (ROOT / "docs/guides/pipelines.md").read_text().partition(f"## {heading}\n")[2].partition("\n## ")[0]
    return dict(re.findall(r"```(\w+)\n(.*?)```", section, re.S))


@contextlib.contextmanager
def relay(node: Cluster, file: pathlib.Path) -> Iterator[str]:
    """Runs the example of a webhook relay, and gives its address."""
    with Home(file.parent) as home:
        process = home.spawn("relay", [PROGRAMS / "examples/webhook-relay", file], environment_of(node))

        def address() -> re.Match | None:
            return re.search(r"listening on (\S+)", "\n".join(home.output("relay")))

        yield home.started("relay", process, address)[1]


@contextlib.contextmanager
def webhook(
    answer: Callable[[bytes], int], headers: dict[str, str] | None = None
) -> Iterator[tuple[str, list[tuple[dict, bytes, int]]]]:
    """A loopback endpoint. Gives its URL and each request's headers, body and status."""
    requests = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers.get("content-length", 0)))
            status = answer(body)
            requests.append((dict(self.headers), body, status))
            with contextlib.suppress(OSError):
                self.send_response(status)
                for name, value in {"content-length": "0", **(headers or {})}.items():
                    self.send_header(name, value)
                self.end_headers()

        def log_message(self, *_: object) -> None:
            pass

    class Server(ThreadingHTTPServer):
        request_queue_size = socket.SOMAXCONN

    with Server(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/", requests
        finally:
            server.shutdown()
