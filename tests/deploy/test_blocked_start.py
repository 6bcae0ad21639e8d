"""A fault can keep a host from starting. `doctor` then names the cause, and the host starts once the fault ends."""

import re

import pytest

from deploy.checks import await_problem
from deploy.faults import FAULTS, Fault, closed, fill_disk, give_clock, give_disk, wrong_clock
from rig.waiting import nothing, until

# Certificates last 90 days.
MONTHS = 200 * 86400
MEMBER_FAULTS = [
    closed("outgoing", [8444], action="REJECT"),
    closed("incoming", [8444, 8445]),
    FAULTS["hung-disk"],
    Fault(fill_disk, "disk_failed"),
    wrong_clock(MONTHS),
]


@pytest.mark.parametrize(
    ("role", "others", "faults"),
    [
        ("member", ["one", "two"], MEMBER_FAULTS),
        ("broker", ["one"], [FAULTS["outgoing-8443"], wrong_clock(-MONTHS)]),
    ],
    ids=["member", "broker"],
)
def test_doctor_names_the_fault_that_keeps_a_host_from_starting(network, role, others, faults):
    bad = network.add("four")
    give_clock(bad)
    give_disk(bad)
    first, *_ = network.cluster(*others)
    bad.start().run(first.run(f"felixctl cluster invite --role {role}"))
    for fault in faults:
        bad.stop()
        starts = bad.log.read_text().count("the host is ready")
        with fault.apply(bad):
            bad.start()
            await_problem(first, bad, fault.reason, **fault.fields)
            assert bad.log.read_text().count("the host is ready") == starts
        until(lambda starts=starts: bad.log.read_text().count("the host is ready") > starts, "the host to start")
    until(lambda: nothing([it for it in first.findings() if it["status"] == "problem"]), "doctor to pass")
    logged = re.findall(r'the host has not started.*"reason":"(\w+)"', bad.log.read_text())
    # Only another machine can see that a port is closed to it.
    assert set(logged) == {fault.reason for fault in faults} - {"incoming_blocked"}
