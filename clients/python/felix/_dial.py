"""Opens native connections, and serves their token providers."""

from __future__ import annotations

import asyncio
import inspect
import os
import threading
from collections.abc import Awaitable, Callable
from typing import Any

from ._calls import Args, BlockingHandle, FutureHandle, Handle, Receipt

TokenProvider = Callable[[], Any]

# The event loop holds tasks only weakly.
_fetches: set[asyncio.Task[None]] = set()


def dial(options: Args) -> BlockingHandle:
    handle, tokens = BlockingHandle(), BlockingHandle()
    args, provider = _prepare(options, tokens)
    opened: Receipt[None] = Receipt(handle, "open.connection", args)
    if provider:
        threading.Thread(target=_serve, args=(tokens, provider), name="felix-tokens", daemon=True).start()
    opened.result()
    return handle


async def dial_async(handle: FutureHandle, options: Args) -> FutureHandle:
    tokens = FutureHandle()
    args, provider = _prepare(options, tokens)
    opened = handle.call("open.connection", args)
    if provider:
        _serve_async(tokens, provider, {})
    await opened
    return handle


def _prepare(options: Args, tokens: Handle) -> tuple[Args, TokenProvider | None]:
    args = {name: os.fspath(it) if isinstance(it, os.PathLike) else it for name, it in options.items()}
    if isinstance(args.get("brokers"), str):
        args["brokers"] = [address.strip() for address in args["brokers"].split(",")]
    provider = args.pop("token_provider", None)
    if provider is None:
        return args, None
    if not callable(provider):
        raise TypeError("token_provider must be a function")
    first = [token for token in [args.pop("token", None)] if token is not None]
    return {**args, "tokens": tokens.id}, lambda: first.pop() if first else provider()


def _answer(token: object) -> Args:
    return {"token": token} if isinstance(token, str) else {}


def _serve(tokens: Handle, provider: TokenProvider) -> None:
    async def awaited(token: Awaitable[str]) -> str:
        return await token

    answer: Args = {}
    while tokens.call("next", answer, instead={"closed": False}):
        try:
            token = provider()
            answer = _answer(asyncio.run(awaited(token)) if inspect.isawaitable(token) else token)
        except BaseException as error:
            answer = {"error": ascii(error)}


def _serve_async(tokens: FutureHandle, provider: TokenProvider, answer: Args) -> None:
    """Uses a task only while it fetches, so that none is left when the loop closes."""

    async def fetch() -> None:
        answer: Args = {"error": "it was cancelled"}
        try:
            token = provider()
            answer = _answer(await token if inspect.isawaitable(token) else token)
        except Exception as error:
            answer = {"error": ascii(error)}
        finally:
            _serve_async(tokens, provider, answer)

    def wanted(call: asyncio.Future[bool]) -> None:
        if call.result():
            task = asyncio.ensure_future(fetch())
            _fetches.add(task)
            task.add_done_callback(_fetches.discard)

    tokens.call("next", answer, instead={"closed": False}).add_done_callback(wanted)
