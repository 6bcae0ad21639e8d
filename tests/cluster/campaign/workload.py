"""What the campaign asks of a workload.

To add one, write a subclass in a module of its own, name it in `WORKLOADS` of schedule.py, and give each of its checks
a test in test_campaign.py.
"""

import itertools
import threading
import time

from rig.waiting import nothing, until


class Workload:
    def __init__(self, cluster):
        self.cluster = cluster
        # Faults that only this workload can inject, by their kind. Each takes a `Random` and is a context manager.
        self.faults = {}
        self.writers, self.readers, self.crashes = [], [], []
        self.stopping, self.stopped = threading.Event(), threading.Event()
        cluster.cleanup.callback(self.stopped.set)
        cluster.cleanup.callback(self.stopping.set)

    def start(self):
        """Creates the streams, and starts the clients. They must be slow, because other tests run beside them."""
        raise NotImplementedError

    def progress(self):
        """A number for each client, which grows while the client works."""
        raise NotImplementedError

    def before_fault(self):
        """Called before each fault."""

    def outlasting(self, kind):
        """The clients that must go on while a broker has this fault. All must go on after it."""
        return []

    def catch_up(self):
        """Called while a broker is dead. Waits for the work that must not depend on its return."""

    def finish(self):
        """Stops the writers, and waits until their work is done. The readers go on."""
        self.stopping.set()
        self.join(self.writers)

    def goes_on(self):
        go_on([self])

    def thread(self, name, work):
        """Starts a thread whose failure fails the campaign."""

        def run():
            try:
                work()
            except Exception as error:
                # After the end, the servers and the files are gone.
                if not self.stopped.is_set():
                    self.crashes.append(f"{name}: {error!r}")
                    raise

        thread = threading.Thread(target=run, name=name, daemon=True)
        thread.start()
        return thread

    def join(self, threads):
        until(lambda: nothing([thread.name for thread in threads if thread.is_alive()]), "the clients to finish")
        assert not self.crashes, f"clients gave up: {self.crashes}"

    def ticks(self, seconds=0.2):
        """Paces a writer until it must stop."""
        return itertools.takewhile(lambda _: not self.stopping.wait(seconds), itertools.count(1))

    def follow(self, name):
        """The lines of a spawned process, as it prints them, until the campaign ends."""
        with open(self.cluster.home / f"{name}.out") as file:
            line = ""
            while not self.stopped.is_set():
                line += file.readline()
                if line.endswith("\n"):
                    yield line[:-1]
                    line = ""
                else:
                    time.sleep(0.1)


def go_on(workloads, only=None):
    """Waits until every client, or each one that `only` names, has made three more steps."""

    def progress():
        crashes = [crash for workload in workloads for crash in workload.crashes]
        assert not crashes, f"clients gave up: {crashes}"
        return {name: count for workload in workloads for name, count in workload.progress().items()}

    before, began, stalled = progress(), time.monotonic(), []

    def waiting():
        now = progress()
        left = [name for name in only or now if now[name] < before[name] + 3]
        stalled[:] = left or stalled
        return left

    until(lambda: nothing(waiting()), "clients to go on")
    if (waited := time.monotonic() - began) > 5:
        print(f"         waited {waited:.0f} s for {', '.join(stalled)}", flush=True)
