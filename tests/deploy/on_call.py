"""Follows docs/guides/install.md to a worker, a Kafka client and the console on a laptop, and then replaces every host.

As root, with curl and kcat: python3 tests/operations/on_call.py DIRECTORY_OF_OUR_PROGRAMS long
"""

import json
import re
import shlex
import subprocess

from hosts import ROOT, main, until

TOKEN_SECONDS = 60


def add_host(network, name):
    host = network.add(name)
    host.environment["FELIX_EXCHANGE_TOKEN_TTL_SECONDS"] = str(TOKEN_SECONDS)
    return host.start()


def follow_to_the_laptop(network):
    """Returns the number of commands, and the process and output file of each one that keeps running."""
    section = (ROOT / "docs/guides/install.md").read_text().split("## From another machine\n")[1].split("\n## ")[0]
    commands, running = re.findall(r"^(\w+)[#$] (.*)$", section, re.MULTILINE), []
    for name, line in commands:
        host, script = network.hosts[name], f"bash -c {shlex.quote(f'cd {network.scratch} && {line}')}"
        if name != "laptop":
            host.run(script)
        # The machines share one directory, so nothing needs copying.
        elif not line.startswith("scp "):
            output = network.scratch / f"laptop-{len(running)}.log"
            with open(output, "w") as out:
                process = subprocess.Popen(host.command(script), env=host.environment, stdout=out, stderr=out)
            running.append((process, output))
    return len(commands), running


def open_console(laptop, output):
    """Uses the printed link as the page does, and returns a function that reads the first page's data."""
    origin, secret = until(
        "the link", lambda: re.search(r"(http://[\d.:]+)\S*#link=([\w-]+)", output.read_text())
    ).groups()

    def call(path, token, method="GET"):
        headers = f"-H 'x-felix-console: 1' -H 'Origin: {origin}' --oauth2-bearer {token}"
        return json.loads(laptop.run(f"curl -s -X {method} {headers} {origin}/console/api/{path}"))

    key = call("link", secret, "POST")["key"]
    return lambda: call("health", key)


def test_long_the_laptop_keeps_working_while_every_host_is_replaced(network):
    cluster, laptop = [add_host(network, name) for name in ("one", "two", "three")], network.add("laptop")
    first = network.follow_guide("The first day")
    more, running = follow_to_the_laptop(network)
    assert first + more <= 10
    *readers, (_, console_output) = running
    health = open_console(laptop, console_output)

    def down():
        brokers = health().get("brokers")
        return brokers and {it["node"]["node_id"] for it in brokers if it["node"]["status"]["lifecycle"] != "live"}

    def await_record(publisher, text):
        def has_arrived():
            assert [process.poll() for process, _ in running] == [None] * 3
            return all(text in output.read_text() for _, output in readers)

        until("a publish", lambda: publisher.attempt(f"felixctl pub orders {text} --idempotent").returncode == 0)
        until(f"the readers to get {text}", has_arrived)

    def await_new_token(admin):
        def newest():
            return max(it["refreshed_at_ms"] for it in admin.items("felixctl session ls"))

        before = newest()
        until("a new token", lambda: newest() > before + TOKEN_SECONDS * 1000)

    await_record(cluster[0], "first")
    for name in ("four", "five", "six"):
        lost, admin = cluster.pop(0), cluster[0]
        lost.lose()
        until(f"the console to say that {lost.name} is down", lambda lost=lost: down() == {lost.name})
        await_record(admin, f"without-{lost.name}")
        cluster.append(add_host(network, name))
        cluster[-1].run(admin.run(f"felixctl cluster invite --replace {lost.name}"))
        admin.await_health()
        until("the console to show every broker", lambda: down() == set())
        await_new_token(admin)
        await_record(admin, f"with-{name}")


if __name__ == "__main__":
    main(globals())
