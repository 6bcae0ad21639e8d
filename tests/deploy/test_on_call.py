"""Follows docs/guides/install.md to a worker, a Kafka client and the console on a laptop, and replaces every host."""

import pytest

from deploy.guides import follow_to_the_laptop, open_console
from rig.cluster import USUAL
from rig.waiting import until

TOKEN_SECONDS = 60


def add_host(network, name):
    host = network.add(name)
    host.environment["FELIX_EXCHANGE_TOKEN_TTL_SECONDS"] = str(TOKEN_SECONDS)
    return host.start()


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_the_laptop_keeps_working_while_every_host_is_replaced(network):
    network.failure_timeout = USUAL
    cluster, laptop = [add_host(network, name) for name in ("one", "two", "three")], network.add("laptop")
    first = network.follow_guide("The first day")
    more, running = follow_to_the_laptop(network)
    assert first + more <= 10
    *readers, (_, console_output) = running
    health = open_console(laptop, console_output)

    def down():
        brokers = health().get("brokers")
        return brokers and {it["node"]["node_id"] for it in brokers if it["node"]["status"]["lifecycle"] != "live"}

    def await_record(publisher, text):
        def has_arrived():
            assert [process.poll() for process, _ in running] == [None] * 3
            return all(text in output.read_text() for _, output in readers)

        until(lambda: publisher.attempt(f"felixctl pub orders {text} --idempotent").returncode == 0, "a publish")
        until(has_arrived, f"the readers to get {text}")

    def await_new_token(admin):
        def newest():
            return max(it["refreshed_at_ms"] for it in admin.items("felixctl session ls"))

        before = newest()
        until(lambda: newest() > before + TOKEN_SECONDS * 1000, "a new token")

    await_record(cluster[0], "first")
    for name in ("four", "five", "six"):
        lost, admin = cluster.pop(0), cluster[0]
        lost.lose()
        until(lambda lost=lost: down() == {lost.name}, f"the console to say that {lost.name} is down")
        await_record(admin, f"without-{lost.name}")
        cluster.append(add_host(network, name))
        cluster[-1].run(admin.run(f"felixctl cluster invite --replace {lost.name}"))
        admin.await_health()
        until(lambda: down() == set(), "the console to show every broker")
        await_new_token(admin)
        await_record(admin, f"with-{name}")
