"""Runs the tests of a Kafka client's own suite, each in its own process, so that a crash ends only that test."""

import os
import re
import shlex
import subprocess
import tomllib
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from rig.kafka import jvm

INSTALLED = Path(os.environ["FELIX_KAFKA_CLIENTS"], "suites")
TEST_SECONDS = 600
# The tests mostly wait.
TESTS_AT_ONCE = 4
OUTPUT_SHOWN = 3000


class Suite:
    """An installed suite, with the exceptions in NAME.toml. `variables` go to its tests."""

    def __init__(self, name, **variables):
        self.name, self.variables = name, variables
        self.program, self.source = INSTALLED / name / "test-runner", INSTALLED / name / "tests"
        if not (INSTALLED / name / "stamp").exists():
            pytest.skip(f"the tests of {name} are not installed; see tests/adapters/kafka/suites/install")
        self.exceptions = tomllib.loads(Path(__file__).with_name(f"{name}.toml").read_text())

    def listed(self, kind):
        return {test for exception in self.exceptions.get(kind, []) for test in exception["tests"]}

    def check_all(self, broker, home):
        self.check(broker, sorted(self.tests() - self.listed("left_out")), home)

    def check(self, broker, tests, home):
        """Fails unless each test passes, or fails or skips as listed. Each test's output goes into `home`."""
        with ThreadPoolExecutor(TESTS_AT_ONCE) as pool:
            runs = pool.map(lambda test: self.run(broker, test, home), tests)
            outcomes = {name: outcome for run in runs for name, outcome in run.items()}
        print(self.name, dict(Counter(outcomes.values())))
        expected = dict.fromkeys(self.listed("fails"), "FAIL") | dict.fromkeys(self.listed("skips"), "SKIP")
        report = []
        for name in sorted({*outcomes, *expected}):
            test, outcome, wanted = name.partition("/")[0], outcomes.get(name, "not run"), expected.get(name, "PASS")
            if test in tests and outcome != wanted:
                report.append(f"{name}: {outcome}, but {self.name}.toml expects {wanted}")
                report.append((home / f"{test}.txt").read_text(errors="replace")[-OUTPUT_SHOWN:])
        if report:
            pytest.fail("\n".join(report), pytrace=False)

    def run(self, broker, test, home):
        """Returns PASS, FAIL or SKIP for the test, or for each of its parts as TEST/PART."""
        output = home / f"{test}.txt"
        with output.open("w") as file:
            status = subprocess.call(**self.call(broker, test, home), stdout=file, stderr=file)
        outcomes = self.parse(test, output.read_text(errors="replace"))
        has_crashed = status != 0 and "FAIL" not in outcomes.values()
        return outcomes | {test: "FAIL"} if has_crashed or not outcomes else outcomes


class GoSuite(Suite):
    def tests(self):
        return set(subprocess.check_output([self.program, "-test.list=^Test"], text=True).split())

    def call(self, broker, test, home):
        command = [self.program, "-test.v", f"-test.run=^{test}$", f"-test.timeout={TEST_SECONDS}s"]
        if left_out := [name for name in self.listed("left_out") if name.startswith(f"{test}/")]:
            command.append("-test.skip=" + "|".join(f"^{re.escape(name)}$" for name in left_out))
        return {"args": command, "cwd": self.source, "env": self.variables | {"KGO_SEEDS": broker.kafka_bootstrap}}

    def parse(self, test, output):
        """Leaves out a test whose outcome only repeats that of a subtest."""
        found = {name: outcome for outcome, name in re.findall(r"--- (PASS|FAIL|SKIP): (\S+)", output)}
        return {
            name: outcome
            for name, outcome in found.items()
            if not any(other.startswith(f"{name}/") and found[other] == outcome for other in found)
        }


class Librdkafka(Suite):
    """A test is named by its number, as in 0012, or by its number and a subtest, as in 0081-do_test_DeleteTopics."""

    # These run one subtest at a time, because they are long or because the first failure would hide the rest.
    SPLIT = "0011", "0081", "0103", "0113", "0174", "0177"

    def tests(self):
        """The tests that need a broker, except those that librdkafka knows to fail."""
        table = re.findall(r"_TEST\((\d{4})_\w+,\s*([^,)]+)", (self.source / "test.c").read_text())
        tests = {number for number, flags in table if not re.search(r"LOCAL|MANUAL|KNOWN_ISSUE\b", flags)}
        for number in self.SPLIT:
            functions = re.findall(r"^(?:static )?void\s+(\w+)\((.*?)^}", self.code(number), re.DOTALL | re.MULTILINE)
            tests |= {f"{number}-{name}" for name, body in functions if "SUB_TEST" in body}
        return tests - set(self.SPLIT)

    def code(self, number):
        [file] = self.source.glob(f"{number}-*.c*")
        return file.read_text()

    def check(self, broker, tests, home):
        (home / "test.conf").write_text(f"bootstrap.servers={broker.kafka_bootstrap}\ntest.timeout.multiplier=3\n")
        # Some tests run the scripts of a Kafka distribution.
        (home / "bin").mkdir()
        classpath = f"{(jvm.HOME / 'classpath').read_text().strip()}:{self.source}/java"
        scripts = {"topics": [f"{jvm.TOOLS}.TopicCommand"], "acls": [f"{jvm.TOOLS}.AclCommand"], "run-class": []}
        for script, main in scripts.items():
            file = home / "bin" / f"kafka-{script}.sh"
            file.write_text(f'#!/bin/sh\nexec {shlex.join(["java", *jvm.OPTIONS, "-cp", classpath, *main])} "$@"\n')
            file.chmod(0o755)
        super().check(broker, tests, home)

    def call(self, broker, test, home):
        number, _, subtest = test.partition("-")
        variables = {
            "PATH": os.environ["PATH"],
            "LD_LIBRARY_PATH": f"{self.source}/../src:{self.source}/../src-cpp",
            "RDKAFKA_TEST_CONF": str(home / "test.conf"),
            "KAFKA_PATH": str(home),
            "KAFKA_VERSION": "4.3.1",
            "BROKERS": broker.kafka_bootstrap,
            "TESTS": number,
        }
        command = ["timeout", str(TEST_SECONDS), self.program, "-L", "-K"]
        if subtest:
            variables["SUBTESTS"] = f"{subtest}:"
        # Quick mode uses less data, but it also skips each subtest that is not declared with SUB_TEST_QUICK.
        elif "SUB_TEST(" not in self.code(number):
            command.append("-Q")
        return {"args": command, "cwd": self.source, "env": self.variables | variables}

    def parse(self, test, output):
        subtest = test.partition("-")[2]
        has_passed = re.search(rf"\[ {subtest}:.*: PASS" if subtest else r"= Test \w+ PASSED", output)
        return {test: "FAIL" if "TEST FAILURE" in output else "PASS" if has_passed else "SKIP"}
