"""Checks what a page sees while a broker stops."""

from __future__ import annotations

import contextlib
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from adapters.gateway.browser import PATIENCE, Browser, b64
from adapters.gateway.front import World, offsets, own_world, publish
from rig.cluster import USUAL
from rig.leaders import move_leaders
from rig.processes import pause
from rig.waiting import nothing, until

pytestmark = pytest.mark.quick

WRITES_PER_RESOURCE = 128
HEALTHY, VICTIM = "dev-2", "dev-3"


@contextlib.contextmanager
def page(world: World) -> Iterator[Browser]:
    """A page whose cursors and presence are led by the broker that the test stops. Another broker leads its edits."""
    board = world.board(but=("news", "limited", "brief", "readonly", "seq"))
    for name, leader in (("edits", HEALTHY), ("cursors", VICTIM), ("presence", VICTIM)):
        move_leaders(world.cluster, f"board-{board}-{name}", [leader])
    with world.join(board, features=("independent_writes", "cache_versions")) as browser:
        send_cursor(browser, 0)
        browser.expect("ack", id=0)
        publish(browser, b"before", 0)
        yield browser


def send_cursor(browser: Browser, number: int) -> None:
    browser.say("publish", stream="cursors", payload="", ack=True, id=number)


def test_an_edit_overtakes_the_presence_writes_that_a_stopped_broker_holds(tmp_path: Path) -> None:
    with own_world(tmp_path, 3) as own, page(own) as browser:
        pause(own.cluster.brokers[VICTIM].process)
        # More than a session may leave unanswered, so the gateway must refuse some to keep reading.
        for number in range(300):
            browser.say("cache_put_if", cache="presence", key="me", payload="", id=number, **{"if": "absent"})
        publish(browser, b"edit", 1000)
        answered_first = [(answer.get("code"), answer["id"]) for answer in browser.kept]
        assert answered_first == [("cache_failed", number) for number in range(WRITES_PER_RESOURCE, 300)]


# The limit ends the loop if the cursors never recover.
@pytest.mark.timeout(120)
@pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGKILL], ids=["stopped", "killed"])
def test_no_edit_fails_while_the_broker_of_the_cursors_is_stopped_or_killed(tmp_path: Path, how: int) -> None:
    with own_world(tmp_path, 3, failure_timeout=USUAL) as own, page(own) as browser:
        victim = own.cluster.brokers[VICTIM].process
        victim.send_signal(how)
        written, recovered = [], False
        while not recovered:
            is_gone, number = victim.poll() is not None, 2 * len(written) + 1
            send_cursor(browser, number)
            written.append(publish(browser, b"edit", number + 1))
            if is_gone:
                recovered = any(answer["type"] == "ack" for answer in browser.kept)
            else:
                browser.kept.clear()
        browser.say("subscribe", stream="edits", **{"from": written[0]})
        assert offsets(browser.events(len(written))) == written


def test_counters_and_spreading_outlive_their_leader(tmp_path: Path) -> None:
    with own_world(tmp_path, 3, failure_timeout=USUAL) as own:
        board = own.board(but=("edits", "cursors", "news", "limited", "presence", "brief", "readonly"))
        own.cluster.create_stream(name=f"board-{board}-edits", shards=3, spread_keyless=True)
        move_leaders(own.cluster, f"board-{board}-", [VICTIM])
        with own.join(board, features=("counters",)) as browser:
            for key in "ab":
                browser.say("counter_add", counter="votes", key=key, delta=1, ttl_ms=600_000, id=1)
                browser.expect("counter", id=1, value=1)
            browser.say("counter_delete", counter="votes", key="b", id=2)
            browser.expect("counter_deleted", id=2, value=1)
            for number in range(9):
                publish(browser, b"before", number)
            own.cluster.kill(VICTIM)
            until(lambda: nothing([it for it in own.shards() if it["leader"] == VICTIM]), "new leaders", PATIENCE)
            # The gateway may not have noticed the kill yet, and then this add's outcome is unknown.
            browser.say("counter_add", counter="votes", key="a", delta=0, id=5)
            answer = browser.hear(PATIENCE)
            assert answer["id"] == 5 and (answer.get("value") == 1 or answer["code"] == "counter_failed"), answer
            browser.say("counter_list", counter="votes", id=3)
            browser.expect("counters", id=3, counters=[{"key": "a", "value": 1}])
            browser.say("counter_add", counter="votes", key="a", delta=1, ttl_ms=3_600_000, id=4)
            assert 0 < browser.expect("counter", id=4, value=2)["expires_in_ms"] <= 600_000
            for number in range(9):
                publish(browser, b"after", number)
        for shard in range(3):
            with own.join(board, features=("shards",)) as browser:
                browser.say("subscribe", stream="edits", shard=shard, **{"from": 0})
                for payload in (b"before", b"after"):
                    browser.expect("event", payload=b64(payload))
