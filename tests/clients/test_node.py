"""Runs node.test.mjs, which checks what only the Node.js package promises."""

import json
import os
import shutil
import subprocess
from pathlib import Path

from clients.packages import WITH_NODE


@WITH_NODE
def test_the_node_package_keeps_its_own_promises(dev, project):
    """The tests call the methods of `dev` through two pipes, with one line of JSON each way."""
    tests = shutil.copy(Path(__file__).with_name("node.test.mjs"), project)
    (calls_read, calls_write), (answers_read, answers_write) = os.pipe(), os.pipe()
    theirs = calls_write, answers_read
    environment = dev.environment | {"DEV_PIPES": json.dumps(theirs), "DEV_TOKEN": dev.token}
    with subprocess.Popen(["node", "--expose-gc", tests], env=environment, pass_fds=theirs) as node:
        for descriptor in theirs:
            os.close(descriptor)
        try:
            with open(calls_read) as calls, open(answers_write, "w") as answers:
                for method, *arguments in map(json.loads, calls):
                    print(json.dumps(getattr(dev, method)(*arguments)), file=answers, flush=True)
            assert node.wait() == 0
        finally:
            node.kill()
