"""Drives a node of ours with the published Python package `felix-client`, unmodified, from PyPI.

    python tests/conformance/pypi_client.py DIRECTORY_OF_OUR_PROGRAMS [--ours]

With `--ours`, the installed package must be the one from clients/python, which passes the same checks.

Starts `felixctl dev` on free ports with directories of its own and runs every check against it; then some of them
against a control plane and a broker as two processes; and prints `N passed, N failed`. Each check is a function whose docstring is the sentence that is true; nothing sleeps, and a
check that hangs ends the run with a trace of where.
"""

from __future__ import annotations

import faulthandler
import sys
import time
import traceback
from typing import Callable

import client_access
import client_caches
import client_streams
import commits
import groups
import tokens
from browsers import cluster
from node import Node, start, start_separately

SECONDS_PER_CHECK = 90


def run(checks: list[Callable[[Node], None]], node: Node) -> tuple[int, int]:
    passed = failed = 0
    for one in checks:
        began = time.monotonic()
        faulthandler.dump_traceback_later(SECONDS_PER_CHECK, exit=True)
        name = one.__name__.replace("_", " ")
        try:
            one(node)
        except BaseException as error:
            if isinstance(error, KeyboardInterrupt):
                raise
            failed += 1
            print(f"FAILED  {name}\n{traceback.format_exc()}", flush=True)
        else:
            passed += 1
            print(f"ok      {name} ({time.monotonic() - began:.2f} s)", flush=True)
        finally:
            faulthandler.cancel_dump_traceback_later()
    return passed, failed


def main() -> int:
    outcomes = []
    with start() as node:
        modules = (client_streams, client_caches, client_access, groups, commits, tokens)
        outcomes.append(run([check for module in modules for check in module.CHECKS], node))
    with start(quota="dev:0:20") as node:
        outcomes.append(run([client_access.a_tenant_over_its_rate_is_overloaded_and_told_when_to_come_back], node))
    if "--ours" not in sys.argv:
        with cluster.start(3, {}) as brokers:
            outcomes.append(run([client_streams.records_without_a_key_are_spread_before_and_after_a_failover], brokers))
    print("\na control plane and a broker as two processes", flush=True)
    with start_separately() as node:
        outcomes.append(run(SEPARATE, node))
    passed, failed = (sum(column) for column in zip(*outcomes))
    print(f"\n{passed} passed, {failed} failed", flush=True)
    return 0 if failed == 0 else 1


# What depends on where the control plane is.
SEPARATE = [
    client_streams.an_acknowledged_publish_to_a_durable_stream_gives_dense_offsets_from_zero,
    client_streams.a_stream_is_usable_as_soon_as_its_creation_was_answered,
    client_streams.earliest_delivers_all_there_is_and_then_what_comes,
    client_streams.a_deleted_stream_ends_its_subscriptions,
    client_streams.a_name_created_again_begins_at_zero,
    client_access.an_unknown_stream_or_namespace_is_not_found,
    client_access.a_token_without_the_permission_is_forbidden_and_may_still_do_what_it_may,
    client_access.a_forged_token_is_refused,
    client_access.a_second_tenant_shares_the_connection,
    client_access.the_asynchronous_client_publishes_subscribes_and_is_refused_alike,
]


if __name__ == "__main__":
    raise SystemExit(main())
