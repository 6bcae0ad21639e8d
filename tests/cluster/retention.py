"""Waits for retention, so that a test can tell that it has left a stream alone."""

from rig.waiting import until


def await_retention(cluster, broker):
    """Returns once a broker has begun and nearly finished a pass of retention by size."""
    stream = cluster.create_stream()
    if cluster.count > 1:
        cluster.make_leader(broker, stream)
    for number in range(3):
        cluster.publish(stream, [str(number) * 900_000])
    cluster.run("stream", "set", stream, "--retention-size", "1MiB", "--yes")
    until(lambda: cluster.attempt("read", stream).stdout[:1] in ("1", "2"), "a pass of retention")
