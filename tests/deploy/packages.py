"""Builds the packages and uses each one outside the checkout.

As root, with debootstrap, Docker and helm: python3 tests/operations/packages.py DIRECTORY_OF_OUR_PROGRAMS [PART_OF_A_NAME]
"""

import functools
import os
import re
import subprocess

from first_day import follow_the_guide
from hosts import DEADLINE, ROOT, main, shell, until

# isort: split
import engine
import images


@functools.cache
def debian():
    with engine.place() as directory:
        return images.base_archive(directory)


def build(network, kind, pattern, **variables):
    output = network.scratch / "packages"
    environment = os.environ | {"FELIX_GZIP_LEVEL": "1"} | variables
    shell(f"{ROOT}/deploy/package {network.programs} {output} {kind}", env=environment)
    shell("sha256sum --check SHA256SUMS", cwd=output)
    [package] = output.glob(pattern)
    return package


def clean_root(network):
    root = network.scratch / "root"
    root.mkdir()
    shell(f"tar -C {root} -xf {debian()}")
    return root


def host_in(network, name, original, programs="/usr/bin"):
    """A host whose files are a private copy of a root."""
    root = network.scratch / f"{name}-root"
    shell(f"cp -al {original} {root}")
    shell(f"mount -t proc proc {root}/proc")
    return network.add(name, programs, root)


def publish_and_subscribe(run):
    run("felixctl cluster init --address 127.0.0.1")
    run("felixctl stream create orders")
    run("felixctl pub orders hello")
    assert run("felixctl sub orders --from earliest --count 1") == "hello\n"


def test_the_deb_leads_through_the_guide_and_a_purge_keeps_the_data(network):
    root = clean_root(network)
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


def test_the_archive_runs_in_a_clean_root(network):
    root = clean_root(network)
    shell(f"tar -C {root}/opt --strip-components=1 -xf {build(network, 'archive', '*.tar.gz')}")
    publish_and_subscribe(host_in(network, "one", root, "/opt/bin").start().run)


def test_the_image_runs_a_host_without_privileges(network):
    with engine.place() as directory, engine.configuration(), engine.engine(directory) as environment:
        base = images.base(environment, debian())
        image = build(network, "image", "*-image.tar", **environment, FELIX_BASE_IMAGE=base)
        docker = functools.partial(engine.docker, environment)
        tag = docker("load", "--input", image).split()[-1]
        locked = ["--read-only", "--cap-drop=ALL", "--network=none", "--hostname=felix-0"]
        container = docker("run", "--detach", *locked, tag).strip()
        until("the host", lambda: "running.lock" in docker("exec", container, "ls", "-R", "/var/lib/felix"))
        publish_and_subscribe(lambda line: docker("exec", container, *line.split()))
        docker("stop", "-t", str(DEADLINE), container)
        assert engine.inspect(environment, container)[0]["State"]["ExitCode"] == 0
    shell("umount --lazy /run")


def test_the_chart_and_the_units_pass_their_linters(network):
    chart = build(network, "chart", "*.tgz")
    shell(f"helm --kubeconfig {os.devnull} lint --strict {chart} --set metrics=true --set storage.className=fast")
    for unit in sorted((ROOT / "deploy/packages/systemd").iterdir()):
        copy = network.scratch / unit.name
        copy.write_text(unit.read_text().replace("/usr/bin", str(network.programs)))
        verified = subprocess.run(["systemd-analyze", "verify", copy], capture_output=True, text=True)
        assert verified.returncode == 0 and unit.name not in verified.stderr, verified.stderr
        if unit.suffix == ".service":
            shell(f"systemd-analyze security --offline=true --threshold=20 {copy}")


if __name__ == "__main__":
    main(globals(), prepare=debian)
