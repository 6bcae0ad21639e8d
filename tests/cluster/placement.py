"""Asks felixctl where shards are and which brokers are down, and moves shards."""


def leader(cluster, *shard):
    return cluster.json("shard", "info", *shard)["leader"]


def move(cluster, to, *shard):
    if leader(cluster, *shard) != to:
        cluster.run("shard", "move", *shard, "--to", to, "--wait")


def files(cluster, broker, stream):
    return list(cluster.brokers[broker].data.glob(f"streams/*/*/{stream}@*/0"))


def count_down(cluster):
    return sum(broker["state"] == "down" for broker in cluster.json("broker", "ls")["items"])


def replicas_are_equal(cluster, stream):
    return len(set(cluster.replicas(stream))) == 1


def refusal(cluster, *arguments):
    """The error message of a command that must fail."""
    done = cluster.attempt(*arguments)
    assert done.returncode != 0, f"{arguments} succeeded"
    return done.stderr
