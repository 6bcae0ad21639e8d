"""Kafka Connect with a file source and a file sink: alone, and as a cluster of one."""

from adapters.kafka.clients.rows import fresh
from adapters.kafka.connect import WORKERS, add_connectors, address, carried, properties, sink, source, worker
from adapters.kafka.java_tools import expect
from rig.api import send
from rig.kafka import jvm


def test_a_worker_alone_carries_lines_from_file_to_file_and_goes_on_after_a_restart(shared, tmp_path):
    topic, there, here = shared.create_topic(), tmp_path / "from.txt", tmp_path / "to.txt"
    there.write_text("one\ntwo\n")
    files = (
        properties(tmp_path / "worker", **worker(shared, tmp_path), offset_storage_file_filename=tmp_path / "offsets"),
        properties(tmp_path / "source", name="lines-in", **source(topic, there)),
        properties(tmp_path / "sink", name=fresh("lines-out"), **sink(topic, here)),
    )
    with jvm.running(tmp_path, f"{WORKERS}.ConnectStandalone", *files) as output:
        carried(here, ["one", "two"], output)
    with open(there, "a") as file:
        file.write("three\n")
    with jvm.running(tmp_path, f"{WORKERS}.ConnectStandalone", *files) as output:
        carried(here, ["one", "two", "three"], output)


def test_a_cluster_of_workers_keeps_what_it_knows_in_compacted_topics(shared, tmp_path):
    topic, name, there, here = shared.create_topic(), fresh("connect"), tmp_path / "from.txt", tmp_path / "to.txt"
    there.write_text("one\ntwo\n")
    kept = {
        f"{what}_storage_{key}": value
        for what in ("config", "offset", "status")
        for key, value in (("topic", shared.topic(f"{name}-{what}")), ("replication_factor", shared.copies))
    }
    file = properties(tmp_path / "worker", **worker(shared, tmp_path), **kept, group_id=name)
    with jvm.running(tmp_path, f"{WORKERS}.ConnectDistributed", file, info=True) as output:
        url = expect(lambda: address(output), output)
        add_connectors(url, name, topic, there, here)
        carried(here, ["one", "two"], output)
        status = send("GET", f"{url}connectors/lines-out-{name}/status", None, {})
        assert status["tasks"][0]["state"] == "RUNNING", status
