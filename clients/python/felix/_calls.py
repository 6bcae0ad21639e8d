"""Makes calls into the native library and waits for their answers, in a thread or on an event loop.

Most methods are written once. They return what their handle returns: the result if the handle is blocking, and a
future if it is asynchronous. `operation` explains this to type checkers.
"""

from __future__ import annotations

import asyncio
import itertools
import math
import time
import weakref
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast, overload

from ._arguments import Duration, seconds
from ._errors import exception
from ._gevent import can_switch, wait_in_greenlet
from ._native import Bridge, Queue

T = TypeVar("T")
Args = dict[str, Any]

# Python handles Ctrl-C only between waits.
_SLICE_SECONDS = 0.1

_ids = itertools.count(1)
_bridge: Bridge | None = None

sandboxes: list[object] = []
"""The open sandboxes of `felix.testing`."""


def unchanged(value: Any) -> Any:
    return value


def nothing(_: Any) -> None:
    return None


def bridge_of_process() -> Bridge:
    global _bridge
    if _bridge is None or _bridge.is_forked():
        _bridge = Bridge()
    return _bridge


def deadline_after(timeout: Duration | None) -> float | None:
    return None if timeout is None else time.monotonic() + seconds(timeout, "timeout")


class Handle:
    """An object in the native library. It is released with the last reference."""

    connect: Callable[[Handle, Duration | None], None] | None = None
    """Only a blocking connection has it. It opens the connection unless that is open in this process."""

    def __init__(self, bridge: Bridge | None = None) -> None:
        self._bridge = bridge or bridge_of_process()
        self.id = next(_ids)
        self._is_of_sandbox = bool(sandboxes)

    def check_sandbox(self, name: str) -> None:
        """Keeps a test from using a client that may belong to a real cluster."""
        if sandboxes and not self._is_of_sandbox and name != "close":
            raise RuntimeError(
                "this Felix client connected outside the test's sandbox, for example on import, so it may belong to "
                "a real cluster; connect in a function that the test calls, or use the fixture felix_client"
            )

    @property
    def bridge(self) -> Bridge:
        self.check_sandbox("open")
        return self.connected(None)

    def connected(self, timeout: Duration | None) -> Bridge:
        """The bridge that holds this object. In a new process, it waits up to `timeout` for the connection."""
        if connect := self.connect:
            connect(self, timeout)
        return self._bridge

    def call(
        self, name: str, args: Args, decode: Callable[[Any], T] = unchanged, instead: Mapping[str, T] | None = None
    ) -> T:
        """Calls `name` and decodes its result. `instead` gives the result for some error codes."""
        raise NotImplementedError

    def fail(self, error: Exception) -> Any:
        """Fails as a call would."""
        raise error

    def open(self, kind: str, args: Args, make: Callable[[Handle, Any], T]) -> T:
        """Opens an object on this connection."""
        self.check_sandbox("open")
        handle = type(self)(self.connected(args.get("timeout")))
        return handle.call(f"open.{kind}", {"connection": self.id, **args}, lambda value: make(handle, value))

    def tell(self, name: str, args: Args) -> None:
        """Starts a call and ignores its answer."""
        self._bridge.call(self.id, name, args)

    def release(self) -> None:
        self.tell("release", {})

    def __del__(self) -> None:
        if hasattr(self, "id"):
            self.release()

    def __reduce__(self) -> Any:
        raise TypeError("a Felix client cannot be copied or pickled; connect in each process")


class Receipt(Generic[T]):
    """The outcome of a `send`, which may not have arrived yet. Call `result` to learn whether the record was stored."""

    __slots__ = ("_answer", "_bridge", "_queue")

    def __init__(self, handle: Handle, name: str, args: Args) -> None:
        handle.check_sandbox(name)
        # The call that opens a connection must not wait for itself.
        self._bridge = handle._bridge if name == "open.connection" else handle.connected(args.get("timeout"))
        self._queue = Queue()
        self._answer: tuple[int, bool, Any] | None = None
        self._bridge.call(handle.id, name, args, self._queue)

    def wait(self, timeout: Duration | None = None) -> bool:
        """Waits up to `timeout` seconds for the broker's answer, and returns whether it has arrived.

        A timeout ends only the wait. The call itself continues.
        """
        deadline = deadline_after(timeout)
        while self._answer is None:
            if self._bridge.is_forked():
                # The answer goes to the parent. A new call gets the error that explains it.
                self._queue = Queue()
                self._bridge.call(0, "", {}, self._queue)
            left = math.inf if deadline is None else deadline - time.monotonic()
            if left > 0 and can_switch():
                is_answered = wait_in_greenlet(self._queue, left)
            else:
                is_answered = self._queue.wait(min(left, _SLICE_SECONDS))
            if is_answered:
                for answer in self._queue.take():
                    self._answer = answer
            elif left <= 0:
                break
        return self._answer is not None

    def _has_failed(self) -> bool:
        return self.wait(0) and self._answer is not None and not self._answer[1]

    def check_arguments(self) -> None:
        """Raises the error of a call that could not begin, such as one on a closed client. It does not wait."""
        for answer in self._queue.take():
            self._answer = answer
            if not answer[1] and answer[2]["kind"] in ("type", "value", "closed", "forked"):
                self.result()

    def result(self) -> T:
        """Waits for the broker's answer and returns it, or raises the call's error. For `send`, it is the offset."""
        self.wait()
        _, ok, value = cast("tuple[int, bool, Any]", self._answer)
        if not ok:
            raise exception(value)
        return cast("T", value)


class BlockingHandle(Handle):
    def call(
        self, name: str, args: Args, decode: Callable[[Any], T] = unchanged, instead: Mapping[str, T] | None = None
    ) -> T:
        try:
            return decode(Receipt(self, name, args).result())
        except Exception as error:
            code = getattr(error, "code", "")
            if instead and code in instead:
                return instead[code]
            raise


class _Call(asyncio.Future[T]):
    """A call that has already begun. It is a future, and also a coroutine, so that `create_task` accepts it."""

    __slots__ = ()

    def send(self, value: Any, /) -> Any:
        return next(iter(self))

    def throw(self, error: Any, value: Any = None, traceback: Any = None, /) -> Any:
        if self.done() and not self.cancelled():
            self.exception()  # Marks it as seen.
        self.cancel()
        raise error

    def close(self) -> None:
        self.cancel()


class _Mailbox:
    """Delivers the answers for one event loop, which keeps it alive."""

    by_loop: weakref.WeakValueDictionary[int, _Mailbox] = weakref.WeakValueDictionary()

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop, self.queue = loop, Queue.selectable()
        self.calls: dict[int, tuple[asyncio.Future[Any], Callable[[Any], Any], Mapping[str, Any] | None]] = {}
        loop.add_reader(self.queue.fileno(), self.deliver)
        self.by_loop[id(loop)] = self

    def deliver(self) -> None:
        for number, ok, value in self.queue.take():
            call, decode, instead = self.calls.pop(number)
            if call.done():
                if ok and (abandon := getattr(decode, "abandon", None)):
                    abandon(value)
            elif ok:
                call.set_result(decode(value))
            elif instead and value["code"] in instead:
                call.set_result(instead[value["code"]])
            else:
                call.set_exception(exception(value))


class FutureHandle(Handle):
    """Returns futures. If one is cancelled and its decoder has a method `abandon`, that method gets the result."""

    _future: type[asyncio.Future[Any]] = asyncio.Future

    def call(
        self, name: str, args: Args, decode: Callable[[Any], T] = unchanged, instead: Mapping[str, T] | None = None
    ) -> Any:
        self.check_sandbox(name)
        loop = asyncio.get_running_loop()
        mailbox = _Mailbox.by_loop.get(id(loop)) or _Mailbox(loop)
        number = next(_ids)
        call = self._future(loop=loop)
        self._bridge.call(self.id, name, args, mailbox.queue, number)
        mailbox.calls[number] = call, decode, instead
        return call

    def fail(self, error: Exception) -> Any:
        call = self._future()
        call.set_exception(error)
        return call


class AsyncHandle(FutureHandle):
    """Returns futures that pass for coroutines."""

    _future = _Call


class Blocking:
    """Marks a class whose operations block."""


class Async:
    """Marks a class whose operations are awaited."""


if TYPE_CHECKING:
    from collections.abc import Coroutine
    from typing import Concatenate, ParamSpec

    P = ParamSpec("P")

    class _Operation(Generic[P, T]):
        @overload
        def __get__(self, instance: Blocking, owner: object) -> Callable[P, T]: ...
        @overload
        def __get__(self, instance: Async, owner: object) -> Callable[P, Coroutine[Any, Any, T]]: ...
        def __get__(self, instance: object, owner: object) -> Any: ...


def operation(method: Callable[Concatenate[Any, P], T]) -> _Operation[P, T]:
    """Types a method as blocking on a `Blocking` object, and as awaitable on an `Async` one."""
    return cast("_Operation[P, T]", method)
