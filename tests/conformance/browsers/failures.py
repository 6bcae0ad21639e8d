"""A page edits a replicated stream and sends in-memory cursors, while the broker of the cursors stops."""

from __future__ import annotations

import contextlib
import os
import signal
import time
from collections.abc import Iterator

from browser import Browser

from .front import World, check, offsets, publish, world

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
