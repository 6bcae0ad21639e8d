"""Carries OpenTelemetry's trace context from a publish to the handler of its job.

OpenTelemetry is not a dependency. A program that traces has imported it, and any other pays one lookup.
"""

from __future__ import annotations

import importlib
import sys
from collections.abc import Mapping
from typing import Any

from ._calls import Args
from ._native import VERSION
from ._records import GroupRecord, pairs


def is_tracing() -> bool:
    return "opentelemetry.trace" in sys.modules


def _api(name: str) -> Any:
    return importlib.import_module(f"opentelemetry.{name}")


def traced(headers: Mapping[Any, Any] | None) -> list[tuple[Any, Any]] | None:
    """Like `pairs`, and adds the current trace context unless the headers already have one."""
    own = pairs(headers)
    if not is_tracing():
        return own
    carrier: dict[str, str] = {}
    _api("propagate").inject(carrier)
    if not carrier or (headers and "traceparent" in headers):
        return own
    return [*(it for it in carrier.items() if it[0] not in (headers or ())), *(own or ())]


def enter_span(where: Args, job: GroupRecord, *, new_trace: bool) -> Any:
    """Starts the span of an attempt. It stays current for good, because the attempt has a context of its own."""
    trace, context = _api("trace"), _api("context")
    carrier = {name: value.decode(errors="replace") for name, value in job.headers.items() if value is not None}
    # Start from an empty context, so that a job does not join the trace in which its worker was started.
    parent = _api("propagate").extract(carrier, context.Context())
    publisher = trace.get_current_span(parent).get_span_context()
    if new_trace:
        parent = trace.set_span_in_context(trace.INVALID_SPAN, parent)
    span = trace.get_tracer("felix", VERSION).start_span(
        f"process {where['stream']}",
        parent,
        kind=trace.SpanKind.CONSUMER,
        links=[trace.Link(publisher)] if publisher.is_valid else [],
        attributes={
            "messaging.system": "felix",
            "messaging.operation.name": "process",
            "messaging.operation.type": "process",
            "messaging.destination.name": where["stream"],
            "messaging.destination.partition.id": str(job.shard),
            "messaging.consumer.group.name": where["group"],
            "messaging.felix.offset": job.offset,
            "messaging.felix.attempt": job.attempts,
        },
    )
    context.attach(trace.set_span_in_context(span, parent))
    return span


def end_span(span: Any, job: GroupRecord, error: BaseException | None) -> None:
    trace = _api("trace")
    if error is not None:
        span.record_exception(error)
    if job.is_cancelled or error is not None:
        span.set_attribute("error.type", "cancelled" if job.is_cancelled else type(error).__qualname__)
        span.set_status(trace.Status(trace.StatusCode.ERROR))
    span.end()
