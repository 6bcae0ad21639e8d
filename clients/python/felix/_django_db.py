"""Treats each attempt at a job as Django treats a request, so that a broken database connection ends with it.

Django is not a dependency. A program that uses its ORM has imported it, and any other pays one lookup.
"""

from __future__ import annotations

import contextlib
import importlib
import sys
from collections.abc import AsyncIterator
from typing import Any

from ._hooks import errors_logged


def _database() -> Any:
    """The module `django.db`, if it is in use. The attribute is missing while another thread imports the module."""
    database = sys.modules.get("django.db")
    is_used = hasattr(database, "close_old_connections") and sys.modules["django.conf"].settings.configured
    return database if is_used else None


def close_old_connections() -> None:
    """Closes this thread's connections that are broken, or older than `CONN_MAX_AGE`."""
    if database := _database():
        with errors_logged("closing Django's connections"):
            database.close_old_connections()


@contextlib.asynccontextmanager
async def own_connections() -> AsyncIterator[None]:
    """Gives a task its own thread for the ORM, as an ASGI request has, and closes that thread's connections."""
    if not (database := _database()):
        yield
        return
    asgiref = importlib.import_module("asgiref.sync")
    async with asgiref.ThreadSensitiveContext():
        yield
        with errors_logged("closing Django's connections"):
            await asgiref.sync_to_async(_close_all)(database)


def _close_all(database: Any) -> None:
    for connection in database.connections.all(initialized_only=True):
        # Under `async_to_sync` the thread is the caller's, which may be a test that runs in a transaction.
        if not connection.in_atomic_block:
            connection.close()
