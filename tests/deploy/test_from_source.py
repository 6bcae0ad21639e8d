"""Installs Felix with `cargo install --git`, which compiles all of it, and uses it outside the checkout."""

import pytest

from deploy.guides import publish_and_subscribe
from rig.hosts import shell
from rig.processes import ROOT, scratch

pytestmark = [pytest.mark.long, pytest.mark.timeout(7200)]


@pytest.fixture(scope="module")
def installed():
    """Its scope also makes it run before `network`, from which no registry is reachable."""
    with scratch() as directory:
        command = f"cargo install --quiet --locked --git file://{ROOT} --root {directory}"
        # In a used build directory, Cargo would install what an older commit left there.
        with scratch() as target:
            shell(f"{command} --target-dir {target} felixctl felix-host felix-backup", cwd=directory)
        yield directory / "bin"


def test_the_installed_programs_publish_and_subscribe(installed, network):
    publish_and_subscribe(network.add("one", installed).start().run)
