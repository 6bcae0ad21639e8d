"""No command or setting of felixctl destroys records or repeats finished work, unless it says so and asks.

The tables must name every command, and every option of the commands that change settings.
"""

import re
import shlex
import subprocess

import pytest

from rig.help import listed_commands
from rig.processes import PROGRAMS

USAGE = 2


def table(text: str) -> set[str]:
    """Reads lines such as `stream: ls, info` and `doctor, login`."""
    commands = set()
    for line in text.strip().splitlines():
        parent, _, names = line.rpartition(":")
        commands |= {f"{parent.strip()} {name.strip()}".strip() for name in names.split(",")}
    return commands


KEEPS_RECORDS = table("""
    dev, install, console, doctor, login, logout, whoami, pub, sub, read, completions, version
    audit: ls, tail, verify, export
    auth: explain
    backup: ls, verify
    bench: latency, fanout, ingest, cache, counter, group, watch
    broker: ls, info, can-stop, drain, restore
    cache: ls, info, create, set, restore, get, ls-keys, watch
    cluster: init, join, invite, names, rotate-ca, connect, finalize
    context: add, ls, use, show
    controlplane members: ls, add
    counter: add, get, ls
    credentials: renew, kafka
    group: ls, describe, create, policy, settings, members, poll, extend, consume, pause, resume
    group dead-letters: ls, redrive
    group jobs: running, retrying, counts, status, retry
    history: status, verify
    idp: ls, add
    keys: ls, stage, activate
    namespace: ls, info, create
    namespace template: ls, show, set, open
    queue: ls, job, jobs, pause, resume
    quota: ls, usage
    rbac: actions
    rbac grouping: ls, add
    rbac policy: ls, add
    schedule: ls, run, resume
    service-account: ls, show, create, enable
    service-account key: add
    session: ls
    shard: ls, info, move, moves, cancel, pause, resume, rebalance
    state: get, ls
    stream: ls, info, create
    tenant: ls, info, create
    token: show, decode, mint
    transaction: ls
""")

# Ordinary writes, which change only the keys, jobs or schedules that they name.
CHANGES_WHAT_IT_NAMES = table("""
    commit
    cache: put
    counter: rm
    group: ack, nack
    group jobs: cancel
    queue: add, cancel, retry
    schedule: add
""")

# These overwrite nothing, and say that jobs which were finished after the backup will run again.
RESTORES = {"restore", "cluster restore", "stream restore"}

# Another program. Its own tests cover `dlq drop --yes`, and `cutover --allow-missing` and `--allow-repeats`.
PIPELINE = "pipeline"

# These delete something only if they are given this option, which has no other purpose.
NEEDS_AN_OPTION = {"backup": "--keep", "cluster backup": "--keep", "shard promote": "--accept-loss"}

# These ask before they remove rights, members or configuration, or before a repair. Their own tests cover that.
ASKS_ABOUT_OTHER_THINGS = table("""
    revoke
    broker: remove, adopt
    context: rm
    controlplane members: rm
    history: set, skip, resume, forget-key
    idp: rm
    keys: retire, rotate
    namespace template: rm
    quota: rm
    rbac grouping: rm
    rbac policy: rm
    service-account: disable, rm
    service-account key: rm
    session: end
    transaction: abort
""")

# For each command that can destroy records or repeat work: every way in which it does so, and what it must say.
ASKS = {
    "audit retention": {"--keep 30d": "older than 30 days"},
    "cache rm": {"{cache}": "every entry"},
    "cluster hold-retention": {"--end": "are then deleted", "--for 1h": "are then deleted"},
    "group dead-letters discard": {"{stream} g": "dead letters"},
    "group delete": {"{stream} g": "repeats every finished job"},
    "group seek": {"{stream} g --to earliest": "repeats 1 finished job", "{stream} g --to latest": "drops 1 unfinished job"},
    "namespace rm": {"{namespace}": "its streams"},
    "queue create": {
        "{queue} --keep 1h": "the ids and results",
        "{queue} --remove-finished": "the records, ids and results",
        "{queue} --group other": "may run finished jobs again",
    },
    "queue rm": {"{queue}": "its unfinished jobs"},
    "quota set": {"--of-namespace {namespace} --stream-retention-bytes 1GiB": "the oldest records"},
    "schedule cancel": {"{stream} --added-by p:dev": "every scheduled record"},
    "stream purge": {"{stream}": "every record"},
    "stream rm": {"{stream}": "every record"},
    "stream set": {
        "{stream} --retention-age 1h": "older than 3600 seconds",
        "{stream} --retention-size 1GiB": "the oldest records",
        "{stream} --retention-covers-commits": "the events of commits",
        "{stream} --cleanup compact": "all records but the latest",
        "{compacted} --cleanup delete": "older than 86400 seconds",
        "{stream} --durable false": "the stored records",
        "{memory} --durable true": "in memory",
    },
    "tenant rm": {"dev": "its namespaces"},
}

# The options that no line of ASKS uses, because they delete nothing.
HARMLESS_SETTINGS = {
    "audit retention": "--forever",
    "cache set": "--replication --consistency --sync",
    "group policy": "--attempts --backoff --backoff-max --multiplier --jitter --reset",
    "group settings": "--shared --max-running --rate --no-limits",
    "queue create": "--shards --replication --consistency",
    "quota set": """--of-principal --publish-bytes-per-second --publish-records-per-second --subscriptions --connections
        --cache-bytes --counters --storage-bytes --shards --topic-retention""",
    "stream set": """--history --local-retention --local-retention-size --spread-keyless --replication --consistency
        --delivery --sync --overflow --timestamps --max-record-size""",
}


def options_of_commands(*path: str) -> dict[str, set[str]]:
    """The options of every command at or below `path`, without those that all commands have."""
    text = subprocess.run([PROGRAMS / "felixctl", *path, "--help"], capture_output=True, text=True, check=True).stdout
    children = [name for name in listed_commands(text) if name != "help"]
    own = re.search(r"^Options:\n(.*?)(?=^\S|\Z)", text, re.M | re.S)
    options = set(re.findall(r"^ {2,6}(?:-\w, )?(--[\w-]+)", own[1] if own else "", re.M)) - {"--help"}
    found = {" ".join(path): options} if not children or "Arguments:" in text else {}
    for child in children:
        found |= options_of_commands(*path, child)
    return found


@pytest.mark.quick
def test_every_command_and_setting_is_classified_and_those_that_ask_take_yes():
    commands = options_of_commands()
    asking = [*ASKS, *ASKS_ABOUT_OTHER_THINGS]
    others = [*KEEPS_RECORDS, *CHANGES_WHAT_IT_NAMES, *RESTORES, PIPELINE, *NEEDS_AN_OPTION]
    assert sorted(commands) == sorted([*others, *asking])
    # `counter rm` accepts the option only to match the other rm commands.
    assert {name for name, options in commands.items() if "--yes" in options} == {*asking, "counter rm"}
    assert [name for name, option in NEEDS_AN_OPTION.items() if option not in commands[name]] == []
    for name, harmless in HARMLESS_SETTINGS.items():
        classified = re.findall(r"--[\w-]+", " ".join([harmless, *ASKS.get(name, [])]))
        assert commands[name] - {"--yes"} == set(classified), name


def test_without_yes_a_command_says_what_it_would_destroy_or_repeat_and_changes_nothing(single):
    stream = single.create_stream()
    names = {"stream": stream, "cache": single.create_cache(), "namespace": single.namespace}
    names |= {"compacted": single.create_stream(cleanup="compact"), "memory": single.create_stream(durable=False)}
    names["queue"] = single.create_stream()
    single.run("queue", "create", names["queue"])
    for name in stream, names["compacted"]:
        single.request("PATCH", f"{single.path()}/streams/{name}", {"retention": {"max_age_seconds": 86400}})
    single.publish(stream, ["finished", "waiting"])
    single.run("group", "consume", stream, "g", "--count", 1, "--exec", "true")
    single.run("pub", stream, "later", "--in", "1h")
    single.run("cluster", "hold-retention", "--for", "7d")

    def state():
        questions = "stream ls", "cache ls", "group ls", "quota ls", f"schedule ls {stream}", "cluster hold-retention"
        return [single.json(*question.split()) for question in (*questions, "audit retention")]

    before, silent = state(), []
    for command, ways in ASKS.items():
        for arguments, consequence in ways.items():
            line = f"{command} {arguments.format(**names)}"
            done = single.attempt(*shlex.split(line))
            if done.returncode != USAGE or consequence not in done.stderr or "--yes" not in done.stderr:
                silent.append(f"{line}: {done.stderr}")
    assert silent == []
    assert state() == before
    single.run("stream", "set", stream, "--retention-age", "2d")
    single.run("stream", "set", stream, "--retention-age", "1h", "--yes")
