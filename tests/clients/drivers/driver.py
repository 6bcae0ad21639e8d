"""Runs the commands of `test_scenarios.py` with the Python package: one JSON object in, one out.

Its argument holds the options for connecting.
"""

import json
import sys
import time
from functools import partial

import felix


def say(**fields):
    sys.stdout.write(json.dumps(fields) + "\n")
    sys.stdout.flush()


def text(data):
    return None if data is None else data.decode()


def handle(job):
    if job.text() == "fail":
        raise ValueError("card declined")
    name, millis = job.text().split(":")
    say(started=name, attempts=job.attempts)
    time.sleep(int(millis) / 1000)
    say(finished=name)


class Driver:
    def __init__(self, client):
        self.client, self.idempotent = client, None

    def producer(self, name):
        self.idempotent = self.client.producer(name)

    def publish(self, name, values, key=""):
        send = self.idempotent.send if self.idempotent else partial(self.client.send, name, headers={"trace": "t1"})
        receipts = [send(value, key=key) for value in values.split(" ")]
        return [str(receipt.result()) for receipt in receipts]

    def publish_own(self, name):
        records = [felix.Record("own", key, {"trace": key * 2}) for key in "ab"]
        first = self.idempotent.publish_batch(records)
        self.client.publish_batch(name, records, at_offset=first + 2)

    def subscribe(self, name, position=None):
        self.subscription = self.client.subscribe(name, start="earliest", position=position)

    def read(self, count):
        events = [next(self.subscription) for _ in range(int(count))]
        rows = [[event.text(), text(event.key), text(event.headers.get("trace"))] for event in events]
        return {"events": rows, "position": self.subscription.position}

    def put(self, name, key, value):
        return str(self.client.cache(name).put(key, value))

    def get(self, name, key):
        return text(self.client.cache(name).get(key))

    def put_if(self, name, key, value, version):
        try:
            return [True, str(self.client.cache(name).put_if(key, value, int(version)))]
        except felix.ConflictError as conflict:
            return [False, str(conflict.current_version)]

    def add(self, name, key, delta):
        return str(self.client.counter(name).add(key, int(delta)))

    def add_timed(self, name, key, ttl):
        added = self.client.counter(name).add_timed(key, ttl=int(ttl), once=f"{key} {ttl}")
        return [str(added.value), added.expires_in]

    def counters(self, name, key):
        return list(self.client.counter(name).page(key)[0])

    def delete_counter(self, name, key):
        return str(self.client.counter(name).delete(key))

    def watch(self, name, key):
        self.changes = self.client.cache(name).watch(prefix=key)

    def change(self):
        change = next(self.changes)
        return [change.key, text(change.value)]

    def commit(self, name, key, value):
        return str(self.client.commit(name, key, value, {"last": value}))

    def state(self, name, key):
        state = self.client.state_of(name, key, "last")
        return [text(state.value), str(state.version)]

    def schedule(self, name, key, value):
        return self.client.schedule(name).add(0.2, value, id=key).id

    def recur(self, name, key, value, cron, zone):
        return self.client.schedule(name).add_recurring(key, cron, value, time_zone=zone).due_ms

    def cancel(self, name, key):
        return self.client.schedule(name).cancel(key)

    def work(self, name, key, concurrency, visibility):
        group = self.client.group(name, "workers")
        group.worker(handle, name=key, concurrency=int(concurrency), visibility=int(visibility) / 1000).run()
        return "stopped"


def connect(options="{}"):
    try:
        return felix.connect(**json.loads(options))
    except felix.FelixError as error:
        say(error=error.code, message=str(error))
    except ValueError as error:
        say(error="invalid_config", message=str(error))
    sys.exit()


with connect(*sys.argv[1:]) as connection:
    driver = Driver(connection)
    for line in sys.stdin:
        command = json.loads(line)
        try:
            say(ok=getattr(driver, command.pop("op"))(**command))
        except felix.FelixError as error:
            say(error=error.code)
