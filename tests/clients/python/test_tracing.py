"""Checks with OpenTelemetry's own SDK that a trace continues from a publish into the handler."""

import asyncio

import felix
import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

OWN_TRACE = 0xAB


@pytest.fixture(scope="module")
def exporter():
    exporter, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    trace.set_tracer_provider(provider)
    yield exporter
    exporter.shutdown()


def spans_of(exporter, stream):
    return [span for span in exporter.get_finished_spans() if span.name == f"process {stream}"]


def test_every_kind_of_publish_continues_its_trace_in_the_handler(dev, exporter):
    stream, tracer, seen = dev.cluster.create_stream(), trace.get_tracer("test"), {}

    def handle(job):
        seen[job.text()] = trace.get_current_span().get_span_context().trace_id

    with felix.connect() as client:
        client.publish(stream, "untraced")
        with tracer.start_as_current_span("request") as request:
            client.publish(stream, "own", headers={"traceparent": f"00-{OWN_TRACE:032x}-{1:016x}-01"})
            client.publish(stream, "garbled", headers={"traceparent": b"\xff", "empty": None})
            client.publish(stream, "plain", headers={"h": "v"})
            client.publish_batch(stream, [felix.Record("batch", headers={"h": "v"})])
            client.send(stream, "sent").result()
            client.producer(stream).publish("producer")
            client.transact(lambda txn: txn.publish(stream, "transaction"))
            client.schedule(stream).add(0, "scheduled")
            client.schedule(stream).add_many([felix.Delayed(0, "many")])
            # The worker's own surroundings are no part of a job's trace.
            while len(seen) < 10:
                client.group(stream, "g").worker(handle).run_until_empty()
    context = request.get_span_context()
    continued = {name for name, trace_id in seen.items() if trace_id == context.trace_id}
    assert continued == {"plain", "batch", "sent", "producer", "transaction", "scheduled", "many"}
    assert seen["own"] == OWN_TRACE
    span = spans_of(exporter, stream)[-1]
    assert span.kind == trace.SpanKind.CONSUMER
    assert span.parent.span_id == span.links[0].context.span_id == context.span_id
    expected = {"system": "felix", "operation.type": "process", "destination.name": stream, "consumer.group.name": "g"}
    assert {name: span.attributes[f"messaging.{name}"] for name in expected} == expected


async def test_each_failed_attempt_of_an_async_handler_has_a_span_with_its_error(dev, exporter):
    stream = dev.cluster.create_stream()

    async def handle(job):
        if job.attempts == 1:
            raise KeyError("missing")
        if job.attempts == 2:
            await asyncio.Event().wait()

    async with await felix.connect_async() as client:
        await client.publish(stream, "x")
        await client.group(stream, "g").worker(handle, timeout=1).run_until_empty(skip_delays=True)
    outcomes = [(span.attributes.get("error.type"), span.status.is_ok) for span in spans_of(exporter, stream)]
    assert outcomes[:3] == [("KeyError", False), ("cancelled", False), (None, True)]


def test_new_trace_gives_each_job_of_a_chain_its_own_trace_with_a_link(client, stream, exporter):
    client.publish(stream, "first")
    worker = client.group(stream, "g").worker(
        lambda job: job.text() == "first" and client.publish(stream, "second"), new_trace=True
    )
    worker.run_until_empty()
    first, second = spans_of(exporter, stream)
    assert (second.parent, second.links[0].context.span_id) == (None, first.context.span_id)
    assert second.context.trace_id != first.context.trace_id


@pytest.mark.parametrize("step", ["Tracer.start_span", "Span.end"])
def test_a_broken_tracer_fails_no_job(client, stream, exporter, monkeypatch, step):
    monkeypatch.setattr(f"opentelemetry.sdk.trace.{step}", lambda *_, **__: 1 / 0)
    client.publish(stream, "x")
    attempts = []
    client.group(stream, "g").worker(lambda job: attempts.append(job.attempts)).run_until_empty(skip_delays=True)
    assert attempts == [1]
