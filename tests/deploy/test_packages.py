"""Builds the packages and uses each one outside the checkout. It needs debootstrap, Docker and helm."""

import functools
import os
import re
import subprocess

import pytest

from deploy.compose import engine, images
from deploy.guides import follow_the_guide, publish_and_subscribe
from rig.cluster import USUAL
from rig.hosts import shell
from rig.namespaces import mounted
from rig.processes import ROOT
from rig.waiting import PATIENCE, until

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]


@pytest.fixture(scope="module")
def debian():
    """Its scope also makes it run before `network`, from which no mirror is reachable."""
    with engine.place() as directory:
        return images.base_archive(directory)


def build(network, kind, pattern, **variables):
    output = network.home / "packages"
    environment = os.environ | {"FELIX_GZIP_LEVEL": "1"} | variables
    shell(f"{ROOT}/deploy/package {network.programs} {output} {kind}", env=environment)
    shell("sha256sum --check SHA256SUMS", cwd=output)
    [package] = output.glob(pattern)
    return package


def clean_root(network, debian):
    root = network.home / "root"
    root.mkdir()
    shell(f"tar -C {root} -xf {debian}")
    return root


def host_in(network, name, original, programs="/usr/bin"):
    """A host whose files are a private copy of a root."""
    root = network.home / f"{name}-root"
    shell(f"cp -al {original} {root}")
    network.cleanup.enter_context(mounted("-t", "proc", "proc", at=root / "proc"))
    return network.add(name, programs, root)


def test_the_deb_leads_through_the_guide_and_a_purge_keeps_the_data(network, debian):
    network.failure_timeout = USUAL
    root = clean_root(network, debian)
    build(network, "deb", "*.deb").rename(root / "felix.deb")
    shell(f"chroot {root} dpkg --install /felix.deb")
    unit = (root / "lib/systemd/system/felix.service").read_text()
    start, user = (re.search(f"^{key}=(.*)$", unit, re.MULTILINE)[1] for key in ("ExecStart", "User"))
    for name in ("one", "two", "three", "four"):
        host_in(network, name, root).start(start, user)
    follow_the_guide(network)

    # Root restores for the service's user.
    three = network.hosts["three"]
    three.run("felixctl cluster backup /backup")
    five = host_in(network, "five", root).start(start, user)
    (three.root / "backup").rename(five.root / "backup")
    five.run("felixctl cluster restore /backup")
    five.run(f"felixctl cluster init --address {five.address}")
    assert "hello" in five.run("felixctl read orders")
    five.stop()
    five.run("dpkg --purge felix")
    assert (five.dir / "host.json").exists() and not (five.root / "usr/bin/felixctl").exists()


def test_the_archive_runs_in_a_clean_root(network, debian):
    root = clean_root(network, debian)
    shell(f"tar -C {root}/opt --strip-components=1 -xf {build(network, 'archive', '*.tar.gz')}")
    publish_and_subscribe(host_in(network, "one", root, "/opt/bin").start().run)


def test_the_image_runs_a_host_without_privileges(network, debian):
    with engine.place() as directory, engine.start(directory) as (environment, _):
        base = images.base(environment, debian)
        image = build(network, "image", "*-image.tar", **environment, FELIX_BASE_IMAGE=base)
        docker = functools.partial(engine.docker, environment)
        tag = docker("load", "--input", image).split()[-1]
        locked = ["--read-only", "--cap-drop=ALL", "--network=none", "--hostname=felix-0"]
        container = docker("run", "--detach", *locked, tag).strip()
        until(lambda: "running.lock" in docker("exec", container, "ls", "-R", "/var/lib/felix"), "the host")
        publish_and_subscribe(lambda line: docker("exec", container, *line.split()))
        docker("stop", "-t", str(PATIENCE), container)
        assert engine.inspect(environment, container)[0]["State"]["ExitCode"] == 0


def test_the_chart_and_the_units_pass_their_linters(network):
    chart = build(network, "chart", "*.tgz")
    shell(f"helm --kubeconfig {os.devnull} lint --strict {chart} --set metrics=true --set storage.className=fast")
    for unit in sorted((ROOT / "deploy/packages/systemd").iterdir()):
        copy = network.home / unit.name
        copy.write_text(unit.read_text().replace("/usr/bin", str(network.programs)))
        verified = subprocess.run(["systemd-analyze", "verify", copy], capture_output=True, text=True)
        assert verified.returncode == 0 and unit.name not in verified.stderr, verified.stderr
        if unit.suffix == ".service":
            shell(f"systemd-analyze security --offline=true --threshold=20 {copy}")
