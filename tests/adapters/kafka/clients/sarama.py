"""IBM/sarama."""

from __future__ import annotations

from adapters.kafka.clients import rows
from adapters.kafka.clients.remote import Remote, home
from rig.waiting import until

TITLE = "sarama"
HOME = home("go")


class Client(Remote):
    PROGRAM = [f"{HOME}/sarama"]
    # It has no KIP-848.
    LACKS = frozenset({"consumes_with_the_consumer_protocol"})

    def survives_a_crash(self) -> None:
        topic, group = self.node.create_topic(), rows.fresh("group")
        member = self.read_through_a_crash(topic, group)
        end = rows.end(self.node, topic)

        def has_committed() -> bool:
            member.commit(topic, end)
            return self.ask("committed", group=group, topic=topic, partition=0) == end

        # Sarama tries to leave only once, and its connection to the coordinator may still be the one that broke.
        until(has_committed)
        member.leave()
