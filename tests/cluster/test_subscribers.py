"""What an operator sees of a subscriber that stalls."""

import re
import select
import subprocess

from rig.waiting import nothing, until

WARNING = "slow subscribers of in-memory streams lost records"


def test_the_drops_of_a_subscriber_that_never_reads_again_are_counted_and_logged(cluster):
    cluster.run("stream", "create", "ticks", "--durable", "false")
    leader = cluster.leader("ticks")

    def dropped():
        return cluster.brokers[leader].metric("felix_sub_queue_dropped_total")

    def logged():
        return [
            int(re.search(r"records\W+(\d+)", line)[1]) for line in cluster.log(leader).splitlines() if WARNING in line
        ]

    # It stalls once the pipe of its output is full.
    command = [cluster.felixctl, "sub", "ticks", *cluster.via(cluster.others(leader)[0])]
    subscriber = cluster.cleanup.enter_context(
        subprocess.Popen(command, env=cluster.environment, stdout=subprocess.PIPE)
    )
    cluster.cleanup.callback(subscriber.kill)

    def has_printed():
        cluster.run("pub", "ticks", "hello")
        return select.select([subscriber.stdout], [], [], 0)[0]

    until(has_printed, "the subscription")
    # More than the client's buffers and the 64 MiB that the broker keeps for it.
    large = cluster.home / "large"
    large.write_bytes(b"x" * 512 * 1024)
    cluster.run("pub", "ticks", "--file", str(large), "--count", "400")
    before = dropped()
    assert before > 0

    for _ in range(20):
        cluster.run("pub", "ticks", "small")
    assert dropped() == before + 20
    until(lambda: nothing(before + 20 - sum(logged())), "every drop to be logged")
    assert len(logged()) < 20
