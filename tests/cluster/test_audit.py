"""The audit log has a retention and an export."""

import hashlib
import json

from rig.waiting import until

DAY = 86400
USAGE = 2


def export(cluster, *options) -> list[dict]:
    return [json.loads(line) for line in cluster.run("audit", "export", "--cluster", *options).splitlines()]


def test_an_export_holds_every_row_and_can_be_checked_without_felix(single):
    single.create_stream()
    rows, previous = export(single), "0" * 64
    for seq, row in enumerate(rows, 1):
        content = {name: value for name, value in row.items() if name not in ("prev", "hash")}
        text = json.dumps(content, sort_keys=True, separators=(",", ":"), ensure_ascii=False)
        previous = hashlib.sha256((previous + text).encode()).hexdigest()
        assert (row["seq"], row["hash"]) == (seq, previous)
    assert "resources_created" in [row["what"] for row in rows]
    assert export(single, "--after", 2)[0] == rows[2]


def test_expired_rows_are_gone_and_the_log_still_verifies_after_a_restart(start):
    cluster = start(1)
    stream = cluster.create_stream()
    cluster.publish(stream, ["kept"])
    last = export(cluster)[-1]["seq"]
    assert cluster.json("audit", "retention")["seconds"] == 400 * DAY
    assert cluster.json("audit", "retention", "--keep", "500d")["seconds"] == 500 * DAY
    (change,) = [row for row in export(cluster) if row["what"] == "audit_retention_set"]
    assert (change["before"], change["after"]) == ({"seconds": 400 * DAY}, {"seconds": 500 * DAY})

    def has_expired() -> bool:
        # Each change of the retention starts a sweep.
        assert cluster.json("audit", "retention", "--forever")["seconds"] is None
        assert cluster.attempt("audit", "retention", "--keep", "1s").returncode == USAGE
        cluster.run("audit", "retention", "--keep", "1s", "--yes")
        return all(row["seq"] > last for row in export(cluster))

    until(has_expired, "the rows to expire")
    cluster.run("audit", "retention", "--forever")
    cluster.stop_all()
    cluster.start_all()
    assert export(cluster)[0]["seq"] > last
    assert cluster.json("audit", "verify")["whole"] and cluster.json("audit", "verify", "--cluster")["whole"]
    assert cluster.read(stream) == ["kept"]
