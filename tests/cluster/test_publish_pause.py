"""`felixctl pub` without flags, and so a plain Rust `Publisher`, outlasts the death of its shard's leader."""

from rig.cluster import USUAL
from rig.processes import pause
from rig.waiting import PATIENCE, until


def test_a_plain_publish_in_flight_is_stored_once_when_its_leader_dies(start):
    cluster = start(3, failure_timeout=USUAL)
    stream = cluster.create_stream()
    leader = cluster.leader(stream)
    survivor = cluster.via(cluster.others(leader)[0])
    publisher = cluster.spawn("pub", ["felixctl", "pub", stream, "--timeout", f"{PATIENCE}s", *survivor])
    publisher.stdin.write(b"before\n")
    until(lambda: cluster.read(stream), "the first record")
    # The paused leader cannot answer, so the record is in flight until the shard has failed over.
    pause(cluster.brokers[leader].process)
    publisher.stdin.write(b"during\n")
    until(lambda: cluster.leader(stream) != leader, "a new leader")
    cluster.kill(leader)
    publisher.stdin.close()
    assert publisher.wait(PATIENCE) == 0, cluster.log("pub")
    assert cluster.read(stream, *survivor) == ["before", "during"]
