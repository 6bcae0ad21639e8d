"""Follows docs/guides/install.md on hosts."""

import json
import re
import shlex
import subprocess

from rig.processes import ROOT
from rig.waiting import until


def follow_the_guide(network):
    """Needs four started hosts."""
    one, two, three, four = (network.hosts[name] for name in ("one", "two", "three", "four"))
    assert network.follow_guide("The first day") <= 4
    one.run("felixctl pub orders hello")
    stream = json.loads(three.run("felixctl stream info orders --json"))
    assert (stream["replication_factor"], stream["consistency"].lower()) == (3, "quorum"), stream
    assert three.run("felixctl sub orders --from earliest --count 1") == "hello\n"
    two.await_health()
    secrets = [file for host in (one, two) for file in host.dir.iterdir() if file.is_file() and file.suffix != ".lock"]
    assert {file.stat().st_mode & 0o777 for file in secrets} == {0o600}, secrets
    # Each host asks its own member of the control plane, which hears only some of the heartbeats.
    for host in (one, two, three):
        until(lambda host=host: all(row["disk_free_bytes"] for row in host.items("felixctl broker ls")), "disk space")
    two.refused("felixctl cluster invite --replace one", 7, "one is running")

    one.lose()
    until(lambda: any("--replace one" in found["advice"] for found in two.findings()), "doctor's advice")
    assert two.attempt("felixctl doctor").returncode == 1
    until(lambda: two.attempt("felixctl pub orders again --idempotent").returncode == 0, "a publish")
    assert network.follow_guide("Replacing a lost host") <= 3
    four.await_health()

    # Only a replacement that has a vote and the records can make a majority now.
    two.lose()
    until(lambda: four.attempt("felixctl stream create later").returncode == 0, "a new stream")
    until(lambda: four.attempt("felixctl pub orders last --idempotent").returncode == 0, "a publish")
    assert set(four.run("felixctl read orders").split()) == {"hello", "again", "last"}


def follow_to_the_laptop(network):
    """Returns the number of commands, and the process and output file of each one that keeps running."""
    section = (ROOT / "docs/guides/install.md").read_text().split("## From another machine\n")[1].split("\n## ")[0]
    commands, running = re.findall(r"^(\w+)[#$] (.*)$", section, re.MULTILINE), []
    for name, line in commands:
        host, script = network.hosts[name], f"bash -c {shlex.quote(f'cd {network.home} && {line}')}"
        if name != "laptop":
            host.run(script)
        # The machines share one directory, so nothing needs copying.
        elif not line.startswith("scp "):
            output = network.home / f"laptop-{len(running)}.log"
            with open(output, "w") as out:
                process = subprocess.Popen(host.command(script), env=host.environment, stdout=out, stderr=out)
            running.append((process, output))
    return len(commands), running


def open_console(laptop, output):
    """Uses the printed link as the page does, and returns a function that reads the first page's data."""
    origin, secret = until(
        lambda: re.search(r"(http://[\d.:]+)\S*#link=([\w-]+)", output.read_text()), "the link"
    ).groups()

    def call(path, token, method="GET"):
        headers = f"-H 'x-felix-console: 1' -H 'Origin: {origin}' --oauth2-bearer {token}"
        return json.loads(laptop.run(f"curl -s -X {method} {headers} {origin}/console/api/{path}"))

    key = call("link", secret, "POST")["key"]
    return lambda: call("health", key)


def publish_and_subscribe(run):
    run("felixctl cluster init --address 127.0.0.1")
    run("felixctl stream create orders")
    run("felixctl pub orders hello")
    assert run("felixctl sub orders --from earliest --count 1") == "hello\n"
