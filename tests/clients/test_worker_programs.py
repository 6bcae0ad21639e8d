"""Runs workers as whole programs, in Python and Node.js."""

import contextlib
import json
import shutil
import signal
import subprocess
from pathlib import Path

from clients.packages import WITH_NODE
from clients.test_guides import programs_of
from rig.processes import ROOT
from rig.waiting import PATIENCE

# Each program listens on a port while it works, and says when its worker has begun and ended.
SERVERS = {
    "server.py": """
import asyncio, sys, felix

async def handle(job):
    print("working", flush=True)

async def main():
    server = await asyncio.start_server(print, "127.0.0.1", 0)
    client = await felix.connect_async()
    await client.group(sys.argv[1], "python").worker(handle).run()
    print("stopped", flush=True)
    await server.serve_forever()

asyncio.run(main())
""",
    "server.mjs": """
import { createServer } from "node:http";
import { connect } from "@felix/node";

const server = createServer().listen(0, "127.0.0.1");
const client = await connect();
const listens = process.argv[3] === "listens";
// This program takes longer to close than one without its own listener may.
if (listens) process.once("SIGTERM", () => setTimeout(() => server.close(), 6000));
await client.group(process.argv[2], `node-${listens}`).worker(() => console.log("working")).run();
console.log("stopped");
""",
}


@WITH_NODE
def test_node_workers_keep_their_promises(dev, project):
    tests = shutil.copy(Path(__file__).with_name("workers.test.mjs"), project)
    streams = [dev.cluster.create_stream() for _ in range(14)]
    variables = {"STREAMS": json.dumps(streams), "NODE_PATH": str(ROOT / "clients/node/node_modules")}
    subprocess.run(["node", tests], env=dev.environment | variables, check=True)


@WITH_NODE
def test_sigterm_ends_a_process_that_also_serves_unless_it_listens_for_the_signal(dev, python, project):
    stream = dev.cluster.create_stream()
    dev.cluster.publish(stream, ["job"])
    for name, program in SERVERS.items():
        (project / name).write_text(program)
    node = ["node", "server.mjs", stream]
    commands = [[python, "server.py", stream], node, [*node, "listens"]]
    with contextlib.ExitStack() as stack:
        processes = []
        for command in commands:
            process = subprocess.Popen(command, cwd=project, env=dev.environment, stdout=subprocess.PIPE, text=True)
            processes.append(stack.enter_context(process))
            stack.callback(process.kill)
        for process in processes:
            assert process.stdout.readline() == "working\n"
            process.terminate()
        ends = [(process.communicate(timeout=PATIENCE)[0], process.returncode) for process in processes]
    assert ends == [("stopped\n", -signal.SIGTERM), ("stopped\n", -signal.SIGTERM), ("stopped\n", 0)]


@WITH_NODE
def test_the_programs_of_the_workers_guide_run(dev, python, project):
    for stream in ("urgent", "emails"):
        dev.cluster.create_stream(name=stream)
    for language, interpreter, file in ("python", python, "mailer.py"), ("js", "node", "mailer.mjs"):
        (program,) = programs_of("workers.md", language)
        (project / file).write_text(program)
        dev.cluster.publish("emails", ['{"to": "ann"}'])
        dev.cluster.publish("urgent", ["{}", '{"to": "bob"}'])
        with subprocess.Popen([interpreter, file], cwd=project, env=dev.environment, stdout=subprocess.PIPE) as process:
            try:
                lines = [process.stdout.readline() for _ in range(2)]
            finally:
                process.terminate()
        assert (lines, process.returncode) == ([b"sent to bob\n", b"sent to ann\n"], 0)
    assert dev.felixctl("group", "dead-letters", "ls", "urgent", "mailers").count("no address") == 2
