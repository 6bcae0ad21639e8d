"""Waits until the control plane has noticed that brokers are gone or back."""

from rig.waiting import until


def states(cluster):
    nodes = (item["node"] for item in cluster.request("GET", "/v1/nodes")["items"])
    return {node["node_id"]: node["status"]["lifecycle"] for node in nodes}


def await_down(cluster, *names):
    until(lambda: set(map(states(cluster).get, names)) == {"down"}, f"{names} to be marked down")


def await_live(cluster, name):
    until(lambda: states(cluster)[name] == "live", f"{name} to return")
