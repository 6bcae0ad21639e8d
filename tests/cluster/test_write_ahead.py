"""Records that only the write-ahead files hold survive a power cut. If a file is damaged too, other copies repair it."""

from cluster.flips import flip
from rig.cluster import NEVER, USUAL
from rig.power import checkpoint, cut_power
from rig.waiting import until


def publish_until_written_ahead(cluster, broker, records):
    """Publishes until two records in a row are in the broker's write-ahead files, and returns the file of the first."""

    def files_with(record):
        return [it for it in cluster.brokers[broker].data.glob("write-ahead.?") if record.encode() in it.read_bytes()]

    def publish():
        records.append(f"record-{len(records):03}")
        cluster.publish("ledger", records[-1:])
        return len(records) > 1 and [it for it in files_with(records[-2]) if it in files_with(records[-1])]

    return until(publish, "the write-ahead files to be used")[0]


def test_a_power_cut_loses_nothing_although_the_segment_was_not_flushed(single):
    single.create_stream(name="ledger", sync="on_commit")
    records = []
    publish_until_written_ahead(single, "dev", records)
    lose_later_writes = checkpoint(single, "ledger")
    for _ in range(2):
        publish_until_written_ahead(single, "dev", records)
    cut_power(single, lose_later_writes)
    assert single.read("ledger") == records


def test_a_single_copy_is_not_served_after_damage_until_the_operator_accepts_the_loss(single):
    single.create_stream(name="ledger", sync="on_commit")
    records = []
    file = publish_until_written_ahead(single, "dev", records)
    cut_power(single, lambda: flip(file, file.read_bytes().index(records[-2].encode())))

    assert single.attempt("read", "ledger", timeout="3s").returncode != 0
    (marker,) = single.data.glob("**/ledger@*/0/data/tail.lost")
    until(lambda: str(marker) in single.log("dev"), "the broker to name the file")
    marker.unlink()
    assert until(lambda: single.attempt("read", "ledger").stdout.split(), "the stream") == records


def test_a_single_copy_that_lost_its_tail_does_not_move_until_the_operator_accepts_the_loss(start):
    cluster = start(3, failure_timeout=NEVER)
    cluster.create_stream(name="ledger", replication_factor=1, consistency="Leader")
    cluster.publish("ledger", ["kept"])
    owner = cluster.leader("ledger")
    target, _ = cluster.others(owner)
    cluster.kill(owner)
    marker = cluster.brokers[owner].segments("ledger")[0].with_name("tail.lost")
    marker.touch()
    cluster.start(owner)

    cluster.run("shard", "move", "ledger", "--to", target)
    until(lambda: "cause=Disk" in cluster.log(owner), "the broker to refuse to lead the move")
    assert marker.exists() and cluster.leader("ledger") == owner
    marker.unlink()
    until(lambda: cluster.leader("ledger") == target, "the move")
    assert cluster.read("ledger") == ["kept"]


def test_a_replica_with_a_damaged_file_is_repaired_from_the_other_copies(start):
    cluster = start(3, failure_timeout=USUAL)
    cluster.create_stream(name="ledger", sync="on_commit")
    cluster.make_leader("dev-2", "ledger")
    records = []
    file = publish_until_written_ahead(cluster, "dev-2", records)

    def damage():
        (segment,) = cluster.brokers["dev-2"].segments("ledger")
        segment.write_bytes(segment.read_bytes().partition(records[-2].encode())[0])
        flip(file, file.read_bytes().index(records[-2].encode()))

    cut_power(cluster, damage)
    until(lambda: len(set(cluster.replicas("ledger"))) == 1, "the replicas to be equal")
    cluster.make_leader("dev-2", "ledger")
    assert cluster.read("ledger") == records
    assert "cannot all be restored from the write-ahead files" in cluster.log("dev-2")
    assert not list(cluster.data.glob("**/tail.lost"))
