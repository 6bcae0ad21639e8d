"""Installs Felix with `cargo install --git`, which compiles all of it, and uses it outside the checkout.

As root: python3 tests/operations/from_source.py DIRECTORY_TO_INSTALL_IN
"""

import sys
import tempfile
from pathlib import Path

from hosts import ROOT, main, shell
from packages import publish_and_subscribe


def install():
    directory = Path(sys.argv[1]).resolve()
    directory.mkdir(parents=True, exist_ok=True)
    packages = "felixctl felix-host felix-backup"
    command = f"cargo install --quiet --force --locked --git file://{ROOT} --root {directory}"
    # In a used build directory, Cargo would install what an older commit left there.
    with tempfile.TemporaryDirectory() as target:
        shell(f"{command} --target-dir {target} {packages}", cwd=directory)


def test_the_installed_programs_publish_and_subscribe(network):
    publish_and_subscribe(network.add("one", network.programs / "bin").start().run)


if __name__ == "__main__":
    main(globals(), prepare=install)
