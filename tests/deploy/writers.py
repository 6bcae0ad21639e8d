"""A native and a Kafka writer that send numbered records to every shard, and a subscriber. None is ever restarted."""

import contextlib
import itertools
import json
import subprocess
import threading
import time

from confluent_kafka import Producer

from rig.processes import end
from rig.waiting import Pending, until

SHARDS = 6
# Together the writers send about three times what a link of 128 kbit/s carries.
PAUSE_SECONDS, PADDING = 0.25, "." * 1000


class Writers(contextlib.ExitStack):
    def __init__(self, client, hosts):
        super().__init__()
        self.client, self.hosts = client, hosts
        # The time at which each record was sent, and how long it took to reach the subscriber.
        self.sent, self.delays = {}, {}
        self.stopping = threading.Event()

    def start(self):
        self.client.run(f"felixctl stream create orders --shards {SHARDS} --sync on_commit --retention-age 10m")
        self.client.await_health()
        self.native = self.spawn("pub orders --ndjson --idempotent", stdin=subprocess.PIPE)
        self.subscriber = self.spawn("sub orders --from earliest", stdout=subprocess.PIPE)
        self.kafka = Producer(
            {
                "bootstrap.servers": ",".join(f"{host.address}:9092" for host in self.hosts),
                "security.protocol": "SASL_SSL",
                "ssl.ca.location": str(self.hosts[0].dir / "ca.pem"),
                "sasl.mechanism": "PLAIN",
                "sasl.username": "default",
                "sasl.password": self.client.run("felixctl token show").strip(),
                "enable.idempotence": True,
                # By default, librdkafka waits a minute for a silent broker and five for new leaders.
                "socket.timeout.ms": 3000,
                "topic.metadata.refresh.interval.ms": 1000,
                "metadata.max.age.ms": 900_000,
                "log_level": 0,
            }
        )
        self.sender = threading.Thread(target=self.send, daemon=True)
        self.sender.start()
        self.callback(self.stopping.set)
        threading.Thread(target=self.receive, daemon=True).start()
        self.await_progress()

    def spawn(self, words, **pipes):
        with open(self.client.log, "a") as log:
            command = self.client.command(f"felixctl {words} --timeout 120s")
            process = subprocess.Popen(command, env=self.client.environment, stderr=log, text=True, **pipes)
        self.callback(end, process)
        return process

    def send(self):
        numbers = itertools.count()
        while not self.stopping.wait(PAUSE_SECONDS):
            for number in itertools.islice(numbers, SHARDS):
                native, kafka = f"native-{number}", f"kafka-{number}"
                self.sent[native] = self.sent[kafka] = time.monotonic()
                self.kafka.produce("orders", kafka + PADDING, partition=number % SHARDS)
                print(json.dumps({"key": native, "value": native + PADDING}), file=self.native.stdin)
            self.native.stdin.flush()
            self.kafka.poll(0)

    def receive(self):
        for line in self.subscriber.stdout:
            record = line.rstrip(".\n")
            self.delays[record] = time.monotonic() - self.sent[record]

    def await_progress(self):
        """Waits until the earlier records and those of the next two seconds have arrived."""
        wanted = len(self.sent) + 16 * SHARDS

        def have_arrived():
            assert self.native.poll() is None and self.subscriber.poll() is None, self.client.log.read_text()
            records = list(self.sent)[:wanted]
            missing = [record for record in records if record not in self.delays]
            return (len(records) == wanted and not missing) or Pending(missing[:10])

        until(have_arrived, "the records")

    def finish(self):
        """Checks that the stream has each record once. Returns each writer's longest delay in seconds."""
        self.stopping.set()
        self.sender.join()
        self.native.stdin.close()
        assert self.native.wait() == 0 and self.kafka.flush(120) == 0, self.client.log.read_text()
        stored = self.client.run("felixctl read orders --timeout 120s").replace(".", "").split()
        assert sorted(stored) == sorted(self.sent)
        delays = list(self.delays.items())
        return {kind: max(it for record, it in delays if record.startswith(kind)) for kind in ("native", "kafka")}
