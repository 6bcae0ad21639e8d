"""A quota refuses new work, and never what finishes, frees or keeps work. Each call of the brokers has a row here."""

import re
import subprocess
from concurrent.futures import ThreadPoolExecutor

import felix
import pytest

from rig.kafka import protocol, share
from rig.kafka.protocol import Member, Partition
from rig.kafka.transactional import ABORT, COMMIT, Producer
from rig.kafka.wire import Wire
from rig.processes import ROOT
from rig.waiting import PATIENCE, nothing, until

NOT_LEADER_OR_FOLLOWER, POLICY_VIOLATION, THROTTLING_QUOTA_EXCEEDED, ACCEPT = 6, 44, 89, 1
HOUR = 3600
# The reserve of a quota holds two such results.
LARGE = "x" * 900_000

# Reads, and the calls that only brokers make.
STORES_NOTHING = """
    CacheGet CacheGetMany CacheList CounterGet CounterList StateGet StateList GroupDeadLetters GroupDescribe GroupList
    ScheduleList ScheduleGet ScheduleOwnerList RecurringList JobCount JobList JobGet GroupPauseGet GroupWait GroupSeekPlan
    GroupPolicyGet GroupSettingsGet MemberList RawFetch RawOffsets RawEpochEnd RawDescribe HistoryDescribe HistoryVerify
    HistoryCheck HistoryFaults HistoryDiagnose CatalogueGet CatalogueList KafkaOffsets KafkaDescribe KafkaList
    ConsumerDescribe ShareDescribe ShareGet TransactionList TransactionDescribe ShardProducers KafkaFetch
    KafkaListOffsets TransactionGet ParticipantControl TransactionKnown TransactionExpire ParticipantSchedule GroupShare
    QueueGet QueueList QueueReaders QueueHolds
"""
# No quota is asked about these. They are repairs, or variants of calls that are tried below.
NEVER_CHARGED = """
    HistorySkip HistoryResume HistoryClaim ShardAbort JobFinish GroupRelease KafkaForget KafkaDelete ConsumerHeartbeat
    PatternHeartbeat ShareDetach QueueAdopt CatalogueChange
"""
PASSES, REFUSED = [], []


def row(table, calls):
    """Adds a function that makes these calls to a table."""
    return lambda make: table.append((calls, make))


class Tenant:
    """A tenant with work of each kind under way."""

    def __init__(self, cluster, client, hasty, wire):
        self.cluster, self.client, self.hasty, self.wire = cluster, client, hasty, wire
        for stream in "jobs", "spare", "topic":
            cluster.create_stream(name=stream)
            client.publish_batch(stream, ["first", "second", "third"])
        cluster.run("stream", "create", "latest", "--cleanup", "compact")
        client.publish("latest", "value", key="key")
        self.cache, self.counter = client.cache(cluster.create_cache(name="keys")), client.counter("keys")
        self.versions = {key: self.cache.put(key, "value", ttl=HOUR) for key in ("a", "b", "renewed", "changed")}
        self.counter.add("count", 1)
        for name in "cancelled", "run":
            client.schedule("spare").add(HOUR, "later", id=name)
        self.queue = client.queue("queue", create=True)
        self.jobs = self.queue.add_many([felix.NewJob(number, id=f"id-{number}") for number in range(11)])
        self.exact = client.queue("exact", create=True).add(1)
        self.lock = client.lock("held", ttl=HOUR).acquire()
        self.claimed = self.claim("adding")
        self.topic = Partition(wire, "topic")
        self.open = {name: self.producer(name) for name in ("committed", "aborted", "abandoned", "appending")}
        for producer in self.open.values():
            until(lambda producer=producer: nothing(producer.add("topic", 0)[0]), "the transaction")

    def producer(self, name):
        producer = Producer(self.wire, name)
        until(lambda: nothing(producer.init()), "the transactional id")
        return producer

    def claim(self, name):
        group = self.client.group("jobs", name)
        return group, until(lambda: group.poll(0, max_records=1), "a job")[0]


@row(PASSES, "CacheDelete CounterDelete")
def delete_keys(it):
    assert (it.cache.delete("a"), it.counter.delete("count")) == (b"value", 1)
    it.client.transact(lambda txn: txn.delete("keys", "b"))


@row(PASSES, "CachePut CacheDelete")
def renew_and_release_a_lock(it):
    it.cache.put_if("renewed", "value", it.versions["renewed"], ttl=HOUR)
    it.lock.release()


@row(PASSES, "Publish")
def publish_a_tombstone(it):
    it.client.publish_tombstone("latest", "key")


@row(PASSES, "RawAppend RawProducerId")
def produce_a_tombstone(it):
    until(lambda: nothing(protocol.init_producer_id(it.wire)["error"]), "a producer id")
    assert kcat(it, "-t", "latest", "-K", ":", "-Z", stdin="key:\n").returncode == 0


@row(PASSES, "GroupPoll GroupExtend GroupNack GroupAck JobRetry JobCancel")
def settle_jobs(it):
    group, job = it.claim("settling")
    group.extend(job, HOUR)
    group.nack(job, HOUR)
    it.cluster.run("group", "jobs", "retry", "jobs", "settling", "--all")
    group.ack(it.claim("settling")[1])
    it.cluster.run("group", "jobs", "cancel", "jobs", "settling", f"0/{it.claim('settling')[1].offset}")


@row(PASSES, "GroupSetAside GroupRedrive GroupDiscard")
def handle_dead_letters(it):
    for clear in felix.Group.redrive, felix.Group.discard:
        group, job = it.claim("failing")
        group.set_aside(job, "broken")
        assert clear(group) == 1


@row(PASSES, "MemberJoin MemberHeartbeat MemberLeave GroupClaim GroupFail GroupPolicySet")
def start_a_worker(it):
    group = it.client.group("jobs", "working")
    group.set_retry_policy(attempts=1)
    group.worker(lambda job: 1 / (job.payload != b"second")).run_until_empty()
    assert len(group.dead_letters()) == 1


@row(PASSES, "TransactionInit TransactionAdd TransactionEnd")
def finish_jobs_with_their_results(it):
    def handle(txn, job):
        txn.put("keys", job.payload.decode(), "result")

    it.client.group("jobs", "transacting").transactional_worker(handle).run_until_empty()
    assert [it.cache.get(key) for key in ("first", "second", "third")] == [b"result"] * 3


@row(PASSES, "QueueCancel QueueProgress QueueFinish")
def finish_the_jobs_of_a_queue(it):
    ran = []

    def handle(job):
        ran.append(job.json())
        job.progress("half")
        return job.json()

    *jobs, cancelled = it.jobs
    assert cancelled.cancel()
    it.queue.worker(handle).run_until_empty(raise_errors=True)
    assert ran == [job.result(PATIENCE) for job in jobs] == list(range(10))
    it.client.queue("exact").transactional_worker(lambda _, job: handle(job)).run_until_empty(raise_errors=True)
    assert it.exact.result(PATIENCE) == 1


@row(PASSES, "GroupSettingsSet GroupPauseSet GroupSeek GroupDelete")
def manage_a_group(it):
    group, _ = it.claim("managed")
    group.configure(shared=True)
    group.pause()
    group.seek("latest")
    group.delete()


@row(PASSES, "ScheduleCancel ScheduleRun")
def end_scheduled_records(it):
    assert it.client.schedule("spare").cancel("cancelled")
    it.cluster.run("schedule", "run", "spare", "run")
    until(lambda: "later" in it.cluster.read("spare"), "the record")


@row(PASSES, "RawDeleteRecords CatalogueCreate CatalogueDelete")
def replace_a_stream(it):
    assert Partition(it.wire, "spare").delete_records(-1)["error"] == 0
    assert it.client.delete_stream("spare")
    it.client.create_stream("empty")


@row(PASSES, "KafkaJoin KafkaSync KafkaHeartbeat KafkaCommit KafkaLeave")
def commit_an_offset(it):
    member = Member("classic")
    until(lambda: nothing(member.join(it.wire)["error"]), "the group")
    answers = member.sync(it.wire, b""), member.heartbeat(it.wire), it.topic.commit(member, 1), member.leave(it.wire)
    assert [answer["error"] for answer in answers] == [0] * 4


@row(PASSES, "ShareConfigure ShareHeartbeat ShareAttach ShareAcquire")
def acknowledge_as_a_share_consumer(it):
    share.prepare(it.wire, "sharing", auto_offset_reset="earliest")
    member = share.ShareMember(it.wire, "sharing", "jobs").join()
    ((offset, _, _),) = member.take(1)
    assert member.acknowledge((offset, offset, [ACCEPT])) == {"error": 0, "acknowledged": 0}


@row(PASSES, "TransactionOffsets TransactionEnd TransactionAbort")
def end_transactions(it):
    committing = it.open["committed"]
    until(lambda: nothing(committing.add_offsets("exact")), "the group")
    until(lambda: nothing(committing.commit_offset(Member("exact"), it.topic, 1)), "the offset")
    until(lambda: nothing(committing.end(COMMIT)), "the commit")
    until(lambda: nothing(it.open["aborted"].end(ABORT)), "the abort")
    it.cluster.run("transaction", "abort", "abandoned", "--yes")


def transaction(write):
    def commit(it):
        with it.hasty.transaction() as txn:
            write(it, txn)

    return commit


def add_a_job_while_finishing_one(it, txn):
    txn.ack(it.hasty.group("jobs", "adding"), it.claimed[1])
    txn.schedule("jobs", HOUR, "new")


REFUSED += [
    ("Publish", lambda it: it.hasty.publish("jobs", "new")),
    ("Publish", lambda it: it.hasty.publish("latest", "new", key="key")),
    ("Commit", lambda it: it.hasty.commit("jobs", "entity", "new")),
    ("CachePut", lambda it: it.hasty.cache("keys").put("new", "value")),
    ("CachePut", lambda it: it.hasty.cache("keys").put_if("lock", "value", None, ttl=HOUR)),
    ("CachePut", lambda it: it.hasty.cache("keys").put_if("changed", "other", it.versions["changed"], ttl=HOUR)),
    ("CounterAdd", lambda it: it.hasty.counter("keys").add("new", 1)),
    ("ScheduleAdd", lambda it: it.hasty.schedule("jobs").add(HOUR, "new")),
    ("QueueAdd", lambda it: it.hasty.queue("queue").add("new")),
    ("QueueAdd", lambda it: it.hasty.queue("queue").add("new", id="new", delay=HOUR)),
    ("TransactionCommit", transaction(lambda it, txn: txn.add_job(it.hasty.queue("queue"), "new"))),
    ("RecurringAdd", lambda it: it.hasty.schedule("jobs").add_recurring("new", "0 0 1 1 *", "new")),
    ("TransactionAdd", transaction(lambda _, txn: txn.publish("jobs", "new"))),
    ("TransactionEnd", transaction(lambda _, txn: txn.put("keys", "new", "value"))),
    ("TransactionCommit", transaction(add_a_job_while_finishing_one)),
]
# The Kafka listener makes these for a producer.
REFUSED_TO_KAFKA = "RawAppend TransactionAppend"


def kcat(it, *arguments, stdin):
    command = ["kcat", "-P", "-b", it.cluster.kafka_bootstrap, *arguments]
    return subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=PATIENCE, check=False)


def outcome(write, it):
    """None if the client gave up before it was answered, as it may on a busy machine."""
    try:
        write(it)
    except felix.FelixError as error:
        return "refused" if "quota" in str(error) else None
    return "accepted"


def test_every_call_of_the_brokers_has_a_row():
    source = (ROOT / "broker/base/wire/src/extension/requests/mod.rs").read_text()
    rows = [STORES_NOTHING, NEVER_CHARGED, REFUSED_TO_KAFKA, *(calls for calls, _ in PASSES + REFUSED)]
    # A publish has frames of its own. The upstream client's messages become the same operations as these calls.
    assert set(" ".join(rows).split()) == {"Publish", *re.findall(r"^ +0x\w+ (\w+) =>", source, re.MULTILINE)}


@pytest.mark.parametrize("quota", ["--storage-bytes", "--publish-bytes-per-second"])
def test_a_quota_refuses_only_new_work(single, monkeypatch, quota):
    monkeypatch.setenv("HOME", single.environment["HOME"])
    with felix.connect() as client, felix.connect(request_timeout=1) as hasty, Wire(single) as wire:
        it = Tenant(single, client, hasty, wire)
        single.run("quota", "set", quota, 1)
        # One such record uses up the rate for hours.
        until(lambda: outcome(lambda _: hasty.publish("topic", bytes(50_000)), it) == "refused", "the quota")

        for _, make in PASSES:
            make(it)

        with ThreadPoolExecutor(len(REFUSED)) as pool:
            answers = pool.map(lambda row: until(lambda: outcome(row[1], it), row[0]), REFUSED)
            assert [calls for (calls, _), answer in zip(REFUSED, answers, strict=True) if answer != "refused"] == []
        with Wire(single) as other:
            answer = Partition(other, "topic").produce(protocol.batch([(1, b"new")]))
            assert answer["error"] == THROTTLING_QUOTA_EXCEEDED
        assert it.open["appending"].produce(it.topic, 0, b"new")["error"] == THROTTLING_QUOTA_EXCEEDED
        assert "quota" in kcat(it, "-t", "topic", stdin="new\n").stderr
        if quota == "--storage-bytes":
            # A transaction is told too, and not left to retry until it times out.
            assert it.open["appending"].add("jobs", 0) == [POLICY_VIOLATION]


def test_a_kafka_producer_that_is_a_minute_or_two_ahead_of_its_rate_is_told_to_retry(single):
    single.create_stream(name="topic")
    single.run("quota", "set", "--publish-bytes-per-second", 1000)

    def produce():
        # A new connection escapes the pause.
        with Wire(single) as wire:
            return Partition(wire, "topic").produce(protocol.batch([(1, bytes(100_000))]))["error"]

    assert until(produce, "the quota") == NOT_LEADER_OR_FOLLOWER


def test_a_job_whose_transaction_publishes_waits_for_room_without_using_an_attempt(single, monkeypatch):
    monkeypatch.setenv("HOME", single.environment["HOME"])
    for stream in "jobs", "results":
        single.create_stream(name=stream)
    with felix.connect(request_timeout=2) as client:
        until(lambda: outcome(lambda _: client.publish("jobs", "job"), None) == "accepted", "the job")
        single.run("quota", "set", "--storage-bytes", 1)
        until(lambda: outcome(lambda _: client.publish("results", "filler"), None) == "refused", "the quota")
        fates = []

        def make_room(failure):
            fates.append(failure.fate)
            single.run("quota", "set", "--storage-bytes", "1GiB")

        group = client.group("jobs", "workers")
        group.set_retry_policy(attempts=1)
        group.transactional_worker(
            lambda txn, _: txn.publish("results", "done"), timeout=2, on_failure=make_room
        ).run_until_empty()
    assert (set(fates), single.read("results").count("done")) == ({"released"}, 1)


def test_a_progress_that_a_quota_refuses_does_not_fail_its_job(single, monkeypatch, caplog):
    monkeypatch.setenv("HOME", single.environment["HOME"])
    with felix.connect(request_timeout=2) as client:
        queue, failures = client.queue("jobs", create=True), []
        job = queue.add(1)

        def handle(running):
            single.run("quota", "set", "--storage-bytes", 1)
            until(lambda: running.progress("x" * 500_000) or "progress" in caplog.text, "the reserve to be used up")
            single.run("quota", "set", "--storage-bytes", "1GiB")

        queue.group.set_retry_policy(attempts=1)
        queue.worker(handle, on_failure=failures.append).run_until_empty()
        assert (job.status().state, failures) == ("done", [])


@pytest.fixture
def queue_at_quota(single, monkeypatch):
    """A queue of ten jobs with one attempt each. Its tenant has reached its storage quota."""
    monkeypatch.setenv("HOME", single.environment["HOME"])
    with felix.connect(request_timeout=2) as client:
        queue = client.queue("jobs", create=True)
        queue.group.set_retry_policy(attempts=1)
        queue.add_many([felix.NewJob(it, id=f"job-{it}") for it in range(10)])
        single.run("quota", "set", "--storage-bytes", 1)
        until(lambda: outcome(lambda _: client.publish("jobs", "0"), None) == "refused", "the quota")
        yield queue


def test_a_transactional_job_whose_result_has_no_room_waits_without_using_an_attempt(single, queue_at_quota):
    queue, fates = queue_at_quota, []

    def make_room(failure):
        fates.append(failure.fate)
        single.run("quota", "set", "--storage-bytes", "1GiB")

    queue.transactional_worker(lambda _txn, _job: LARGE, on_failure=make_room).run_until_empty()
    assert (set(fates), queue.group.dead_letters()) == ({"released"}, [])


def test_a_worker_whose_results_wait_for_a_quota_stops_and_gives_their_jobs_back(single, queue_at_quota, caplog):
    queue, ran = queue_at_quota, []
    worker = queue.worker(lambda job: ran.append(job.id) or LARGE, grace=0.1)
    with ThreadPoolExecutor() as pool:
        working = pool.submit(worker.run)
        until(lambda: len(ran) > 2, "more results than the reserve holds")
        worker.stop()
        working.result(PATIENCE)
    assert "will run again" in caplog.text
    assert queue.jobs("running").jobs == []
    single.run("quota", "set", "--storage-bytes", "1GiB")
    queue.worker(lambda _: "small").run_until_empty()
    assert {queue.job(f"job-{it}").status().state for it in range(10)} == {"done"}


def test_a_job_whose_next_queue_is_full_waits_without_using_an_attempt(dev, client):
    first, second, fates = client.queue("first", create=True), client.queue("second", create=True), []
    second.add_many([LARGE] * 4)
    dev.felixctl("stream", "set", "second", "--retention-size", "1MiB", "--yes")
    with pytest.raises(felix.FelixError, match="size limit") as refused:
        client.transact(lambda txn: txn.add_job(second, "next"))
    assert refused.value.code == "queue_full"

    def make_room(failure):
        fates.append(failure.fate)
        dev.felixctl("stream", "set", "second", "--retention-size", "1GiB")

    first.group.set_retry_policy(attempts=1)
    job = first.add(1)
    first.transactional_worker(lambda txn, _: txn.add_job(second, "next").id, on_failure=make_room).run_until_empty()
    assert (set(fates), second.job(job.result(PATIENCE)).status().state) == ({"released"}, "waiting")
