"""Checks that a transaction's error, like its result, rests on a state that existed."""

import felix
import pytest


class Accounts:
    """Two balances that always sum to 100. A transfer comes between the reads of the first audit."""

    def __init__(self, client, cache, *, are_counters=False):
        self.client, self.cache, self.are_counters, self.sums = client, cache, are_counters, []
        client.transact(lambda txn: self.add(txn, "ann", 100))

    def read(self, txn, key):
        return txn.counter(self.cache, key) if self.are_counters else int(txn.get(self.cache, key) or 0)

    def add(self, txn, key, amount):
        if self.are_counters:
            txn.add(self.cache, key, amount)
        else:
            txn.put(self.cache, key, str(self.read(txn, key) + amount))

    def transfer(self, amount):
        self.client.transact(lambda txn: (self.add(txn, "ann", -amount), self.add(txn, "bob", amount)))

    def audit(self, txn):
        bob = self.read(txn, "bob")
        if not self.sums:
            self.transfer(100)
        self.sums.append(bob + self.read(txn, "ann"))
        return self.sums[-1] == 100


def throw(txn, cache):
    raise KeyError


def abort_and_throw(txn, cache):
    txn.abort()
    raise KeyError


REACTIONS = {
    "an exception": (throw, KeyError),
    "an exception after an abort": (abort_and_throw, KeyError),
    "an invalid write": (lambda txn, cache: txn.put(cache, "k", 7), TypeError),
    "a missing stream": (lambda txn, cache: txn.publish("missing", "x"), felix.NotFoundError),
    "too large a write": (lambda txn, cache: txn.put(cache, "k", bytes(2 << 20)), felix.FelixError),
    "a passed bound": (lambda txn, cache: txn.add(cache, "a", -1, min=0), felix.OutOfBoundsError),
}


@pytest.mark.parametrize(("react", "error"), REACTIONS.values(), ids=REACTIONS)
def test_an_error_counts_only_if_the_reads_behind_it_hold(dev, react, error):
    with felix.connect() as client:
        accounts = Accounts(client, dev.cache(shards=1), are_counters=True)
        client.transact(lambda txn: accounts.audit(txn) or react(txn, accounts.cache))
        with pytest.raises(error):
            client.transact(lambda txn: accounts.audit(txn) and react(txn, accounts.cache))
        assert accounts.sums == [0, 100, 100]


def test_a_worker_rejects_no_job_for_a_state_that_never_existed(dev):
    stream = dev.stream(shards=1)
    with felix.connect() as client:
        accounts, group = Accounts(client, dev.cache()), client.group(stream, "g")

        def audit(txn, job):
            if not accounts.audit(txn) or job.text() == "bad":
                raise felix.Reject(job.text())

        client.publish_batch(stream, ["good", "bad"], key="k")
        group.transactional_worker(audit).run_until_empty()
        assert ([letter.reason for letter in group.dead_letters()], accounts.sums) == (["bad"], [0, 100, 100])


def test_a_with_block_that_raises_after_a_stale_read_reports_the_conflict(dev):
    with felix.connect() as client:
        accounts = Accounts(client, dev.cache())
        with pytest.raises(felix.ConflictError) as failed, client.transaction() as txn:
            assert accounts.audit(txn)
        assert isinstance(failed.value.__context__, AssertionError)


async def test_an_async_function_runs_again_if_it_raises_after_a_stale_read(dev):
    cache, seen = dev.cache(), []
    async with await felix.connect_async() as client:

        async def body(txn):
            seen.append(await txn.get(cache, "k"))
            if len(seen) == 1:
                await client.cache(cache).put("k", "new")
            raise KeyError(seen[-1])

        with pytest.raises(KeyError, match="new"):
            await client.transact(body)


def test_a_request_whose_twin_took_the_last_item_is_not_told_sold_out(dev):
    requests, stock = dev.cache(), dev.cache()
    with felix.connect() as client:

        def buy(txn, request, meanwhile):
            if txn.get(requests, request):
                return "bought before"
            while meanwhile:
                client.transact(meanwhile.pop())
            txn.put(requests, request, "charged")
            txn.add(stock, "pens", -1, min=0)
            return "bought"

        # Which shard objects first is a matter of chance.
        for request in map(str, range(12)):
            client.counter(stock).add("pens", 1)
            twin = [lambda txn, request=request: buy(txn, request, [])]
            assert client.transact(lambda txn, request=request, twin=twin: buy(txn, request, twin)) == "bought before"


def test_a_passed_bound_names_its_counter(dev):
    cache = dev.cache()
    with felix.connect() as client:
        for keys, bounds in (["pens"], {"min": 0}), (["ink", "pens"], {"min": 0}), (["pens", "wax"], {"max": -2}):
            with pytest.raises(felix.OutOfBoundsError) as failed, client.transaction() as txn:
                for key in keys:
                    txn.add(cache, key, -1, **(bounds if key == "pens" else {"min": -5, "max": 5}))
            assert (failed.value.cache, failed.value.key) == (cache, "pens")
