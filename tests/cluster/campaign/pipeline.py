"""An effectively_once pipeline between replicated streams. Its only instance is never restarted."""

import json

from confluent_kafka import Producer

from adapters.pipeline.instances import QUIET, Kafka, Pipeline, tally
from cluster.campaign.workload import Workload
from rig.waiting import PATIENCE, nothing, until

# So many records are added at once before a fault, which then meets a busy pipeline.
BURST = 100


class EffectivelyOnce(Workload):
    def start(self):
        self.kafka = Kafka(self.cluster.kafka_bootstrap, replicas=3)
        self.source, self.copy = self.kafka.topic(), self.kafka.topic(6)
        file = {"source": {"stream": self.source, "session_timeout": "6s"}, "destinations": [{"stream": self.copy}]}
        pipeline = Pipeline(self.cluster, delivery="effectively_once", max_in_flight=5, **file)
        self.instance = self.cluster.cleanup.enter_context(pipeline).start()
        self.sent = self.wanted = 0
        self.writers = [self.thread("pipeline-source", self.feed)]

    def feed(self):
        """Each record carries its number, and each key stays in one of three partitions."""
        errors = []
        producer = Producer({"bootstrap.servers": self.kafka.bootstrap, "enable.idempotence": True, **QUIET})
        for _ in self.ticks(0.5):
            for number in range(self.sent, max(self.wanted, self.sent + 1)):
                record = {"key": f"k{number % 12}", "value": json.dumps({"n": number}), "partition": number % 3}
                producer.produce(self.source, on_delivery=lambda error, _: errors.append(error), **record)
                self.sent += 1
            producer.poll(0)
        assert producer.flush(PATIENCE) == 0
        assert not any(errors), set(errors)

    def progress(self):
        assert self.instance.process.poll() is None, f"the pipeline gave up:\n{self.instance.log()[-3000:]}"
        return {"pipeline": self.instance.metric("records_delivered_total")}

    def before_fault(self):
        self.wanted = self.sent + BURST
        until(lambda: self.crashes or self.sent >= self.wanted, "the pipeline's records")

    def outlasting(self, kind):
        return ["pipeline"] if kind == "kill" else []

    def catch_up(self):
        wanted = set(range(self.sent))

        def missing():
            return len(wanted - {json.loads(record.value())["n"] for record in self.kafka.read(self.copy)})

        until(lambda: nothing(missing()), "every record while a broker is dead")

    def finish(self):
        super().finish()
        until(lambda: nothing(max(0, self.sent - len(self.kafka.read(self.copy)))), "every record of the pipeline")

    def check(self):
        # A change of leader is neither a loss nor a reason to start again.
        assert self.instance.metric("records_lost_total") == self.instance.metric("source_resets_total") == 0
        self.instance.stop()
        result = tally(self.kafka.read(self.copy), set(range(self.sent)))
        assert (result.lost, result.duplicates, result.reordered) == (0, 0, 0)
