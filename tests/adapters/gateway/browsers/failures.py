"""Checks what a page sees while a broker stops."""

from __future__ import annotations

import contextlib
import os
import signal
import time
from collections.abc import Iterator

from browser import PATIENCE, Browser, b64

from .front import World, check, offsets, publish, wait_until, world

WRITES_PER_RESOURCE = 128


@contextlib.contextmanager
def page_after(stop: signal.Signals) -> Iterator[tuple[Browser, World]]:
    """Sends a signal to the broker that leads a page's cursors and presence. Another broker leads its edits."""
    with world(nodes=3, moves=False) as own:
        board = own.board(but=("news", "limited", "brief", "readonly", "seq"))
        _, healthy, stopped = own.node.nodes
        for name, leader in (("edits", healthy), ("cursors", stopped), ("presence", stopped)):
            own.node.move_leaders(f"board-{board}-{name}", [leader])
        with own.join(board, features=("independent_writes", "cache_versions")) as browser:
            send_cursor(browser, 0)
            browser.expect("ack", id=0)
            publish(browser, b"before", 0)
            os.kill(stopped["pid"], stop)
            try:
                yield browser, own
            finally:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(stopped["pid"], signal.SIGKILL)


def send_cursor(browser: Browser, number: int) -> None:
    browser.say("publish", stream="cursors", payload="", ack=True, id=number)


@check
def an_edit_overtakes_the_presence_writes_that_a_stopped_broker_holds(_: World) -> None:
    with page_after(signal.SIGSTOP) as (browser, _):
        # More than a session may leave unanswered, so the gateway must refuse some to keep reading.
        for number in range(300):
            browser.say("cache_put_if", cache="presence", key="me", payload="", id=number, **{"if": "absent"})
        publish(browser, b"edit", 1000)
        answered_first = [(answer.get("code"), answer["id"]) for answer in browser.kept]
        assert answered_first == [("cache_failed", number) for number in range(WRITES_PER_RESOURCE, 300)]


@check
def no_edit_fails_while_the_broker_of_the_cursors_is_stopped_or_killed(_: World) -> None:
    for stop in (signal.SIGTERM, signal.SIGKILL):
        with page_after(stop) as (browser, own):
            stopped = own.node.nodes[-1]
            written, slowest, recovered = [], 0.0, False
            while not recovered:
                is_gone = not os.path.exists(f"/proc/{stopped['pid']}")
                began, number = time.monotonic(), 2 * len(written) + 1
                send_cursor(browser, number)
                written.append(publish(browser, b"edit", number + 1))
                slowest = max(slowest, time.monotonic() - began)
                if is_gone:
                    recovered = any(answer["type"] == "ack" for answer in browser.kept)
                else:
                    browser.kept.clear()
            browser.say("subscribe", stream="edits", **{"from": written[0]})
            assert offsets(browser.events(len(written))) == written
            print(f"        {stop.name}: the slowest of {len(written)} edits took {slowest * 1e3:.0f} ms", flush=True)


@check
def counters_and_spreading_outlive_their_leader(_: World) -> None:
    with world(nodes=3, moves=False) as own:
        board = own.board(but=("edits", "cursors", "news", "limited", "presence", "brief", "readonly"))
        victim = own.node.nodes[-1]
        own.node.create_stream(name=f"board-{board}-edits", shards=3, spread_keyless=True, **own.node.copies())
        own.node.move_leaders(f"board-{board}-", [victim])
        with own.join(board, features=("counters",)) as browser:
            for key in "ab":
                browser.say("counter_add", counter="votes", key=key, delta=1, ttl_ms=600_000, id=1)
                browser.expect("counter", id=1, value=1)
            browser.say("counter_delete", counter="votes", key="b", id=2)
            browser.expect("counter_deleted", id=2, value=1)
            for number in range(9):
                publish(browser, b"before", number)
            os.kill(victim["pid"], signal.SIGKILL)
            assert wait_until(lambda: sum(it["leader"] == victim["name"] for it in own.node.shards("board-")), 0) == 0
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
