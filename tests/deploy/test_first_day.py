"""Sets up, grows and repairs clusters as install.md, backup.md and operators.md in docs/guides say."""

import json
import os
import re
import shutil
import time

from deploy.guides import follow_the_guide, follow_to_the_laptop, open_console
from rig.cluster import USUAL
from rig.processes import ROOT
from rig.waiting import until


def test_the_guide_leads_to_a_quorum_publish_and_replaces_a_lost_host(network):
    network.failure_timeout = USUAL
    for name in ("one", "two", "three", "four"):
        network.add(name).start()
    follow_the_guide(network)
    assert "export" not in network.hosts["three"].log.read_text()


def test_the_guides_restore_a_backup_and_connect_a_laptop_and_an_operator(network):
    def commands_of(guide):
        text = (ROOT / "docs/guides" / guide).read_text().replace(" /backup/", f" {network.home}/backup/")
        return re.findall(r"^(?:one# )?(felixctl .*)$", text.replace(" && ", "\n"), re.MULTILINE)

    backup, _to_s3, nightly_account, *restore = commands_of("backup.md")
    [two] = network.cluster("two")
    for line in ("felixctl stream create orders", "felixctl pub orders hello", backup):
        two.run(line)
    two.lose()
    one, laptop = network.add("one").start(), network.add("laptop")
    for line in [*restore, nightly_account, *commands_of("operators.md")]:
        one.run(f"env --chdir {network.home} {line}")
    _, running = follow_to_the_laptop(network)
    *readers, (_, console_output) = running
    until(lambda: all("hello" in output.read_text() for _, output in readers), "the record")
    assert open_console(laptop, console_output)()["brokers"]
    for process, _ in running:
        process.kill()


def test_doctor_names_the_silent_hosts_when_the_majority_is_lost(network):
    network.failure_timeout = USUAL
    one, two, three = network.cluster("one", "two", "three")
    two.kill()
    three.kill()

    def silent():
        return {found["check"] for found in one.findings() if "restore a backup" in found["advice"]}

    until(lambda: silent() == {"broker two", "broker three"}, "both names")
    assert "may be out of date" in one.attempt("felixctl broker ls").stderr
    assert "voters" not in one.attempt(f"felixctl cluster backup {network.home}/backup").stderr


def test_doctor_on_a_replaced_machine_advises_no_restore(network):
    network.failure_timeout = USUAL
    one, two, _ = network.cluster("one", "two", "three")
    one.kill()
    join = until(lambda: two.attempt("felixctl cluster invite --replace one").stdout, "an invitation")
    network.add("four").start().run(join)
    one.start()

    def refusing():
        return {found["check"] for found in one.findings() if "refuses this machine" in found["advice"]}

    until(lambda: refusing() >= {"broker two", "broker three"}, "both names")
    others = [found for found in one.findings() if found["check"] in ("broker two", "broker three")]
    assert others and not any("restore" in found["advice"] for found in others)


def test_a_bad_join_changes_nothing(network):
    [one], [other] = network.cluster("one"), network.cluster("six")
    two, three = network.add("two").start(), network.add("three").start()
    join, expired = one.run("felixctl cluster invite").strip(), one.run("felixctl cluster invite --ttl 1s")
    token = join.split()[-1]
    admin_key = (one.dir / "admin.key").read_text()
    time.sleep(1)

    def state():
        listings = ("--tenant felix-system service-account ls", "broker ls", "controlplane members ls")
        names = [
            [next(iter(item.values())) for item in host.items(f"felixctl {what}")]
            for what in listings
            for host in (one, other)
        ]
        return names, sorted(file.name for file in three.dir.iterdir() if file.suffix != ".lock")

    before = state()
    three.refused(join[:-5] + ("B" if join[-5] == "A" else "A") + join[-4:], 4, "bad_join_token")
    (three.dir / "restoring").mkdir()
    for command in (join, f"felixctl cluster init --address {three.address}"):
        three.refused(command, 7, "restore_interrupted")
    (three.dir / "restoring").rmdir()
    three.refused(expired, 4, "bad_join_token")
    three.refused(join.split("fsk_")[0] + admin_key, 4, "bad_join_token")
    three.refused(join[:-9], 2, "not a join token")
    three.refused(f"felixctl cluster join {other.address} {token}", 4, "wrong_cluster")
    three.refused(f"{join} --name one", 7, "name_in_use")
    three.refused(f"{join} --address {one.address}", 7, "address_in_use")
    other.refused(join, 7, "already_set_up")
    one.refused("felixctl cluster init --address 10.0.0.1", 7, "already_set_up")
    assert state() == before

    two.run(join)
    before = state()
    three.refused(join, 4, "bad_join_token")
    assert state() == before

    one.run("felixctl service-account create app")
    one.run("felixctl rbac policy add sa:app namespace:default/default ns.manage")
    key = network.home / "app.key"
    one.run(f"felixctl service-account key add app --out {key}")
    for line in ("invite", f"backup {network.home}/backup"):
        one.refused(f"felixctl cluster {line} --service-account-key-file {key}", 4, "node.")


def test_a_fourth_host_outlives_a_member_and_certificates_are_renewed(network):
    network.failure_timeout = USUAL
    one, two, three, four = hosts = network.cluster("one", "two", "three", "four")
    assert len(two.items("felixctl controlplane members ls")) == 3
    assert not (four.dir / "ca.key").exists()
    two.run("felixctl stream create orders --shards 4")
    two.run("felixctl pub orders hello")

    os.utime(four.dir / "host.pem", (0, time.time() - 30 * 24 * 3600))
    assert ["expires in 60 days" in found["detail"] for found in two.findings() if "four" in found["check"]] == [True]
    certificates = {host: (host.dir / "host.pem").read_text() for host in hosts[1:]}
    one.lose()
    for host in hosts[1:]:
        host.kill()
    for host in hosts[1:]:
        host.start()
    until(
        lambda: all((host.dir / "host.pem").read_text() != old for host, old in certificates.items()),
        "new certificates",
    )
    until(lambda: two.attempt(f"felixctl pub orders again --brokers {four.address}:5000").returncode == 0, "a publish")
    until(lambda: {"hello", "again"} == set(three.attempt("felixctl read orders").stdout.split()), "a read")
    four.stop()


def test_a_broker_and_its_listener_run_with_a_control_plane_elsewhere(network):
    [one], two = network.cluster("one"), network.add("two")
    token = one.run("felixctl token show --controlplane").strip()
    url, ca = f"https://{one.address}:8443", one.dir / "ca.pem"
    answer = one.run(f"curl -sf --cacert {ca} --oauth2-bearer {token} -X POST {url}/v1/nodes/two/credential")
    for name, secret in json.loads(answer).items():
        (network.home / name).write_text(str(secret))
    two.environment |= {
        "FELIX_NODE_ID": "two",
        "FELIX_QUIC_BIND": f"{two.address}:5000",
        "FELIX_INTERNAL_BIND": f"{two.address}:5001",
        "FELIX_DURABLE_STORAGE_DIR": str(two.dir),
        "FELIX_CONTROLPLANE_URL": url,
        "FELIX_CONTROLPLANE_CA": str(ca),
        "FELIX_KAFKA_BROKER_CA": str(ca),
        "FELIX_NODE_TOKEN_FILE": str(network.home / "felix_token"),
        "FELIX_NODE_REFRESH_TOKEN_FILE": str(network.home / "refresh_token"),
    }
    one.run("felixctl stream create orders --replication 1")
    two.start("felix-host broker")
    sasl = "-X security.protocol=SASL_PLAINTEXT -X sasl.mechanism=PLAIN -X sasl.username=default"
    listing = f"kcat -L -b 127.0.0.1:9092 {sasl} -X sasl.password={one.run('felixctl token show').strip()}"
    until(lambda: 'topic "orders"' in two.attempt(listing).stdout, "the Kafka listener")
    assert len(one.items("felixctl broker ls")) == 2
    assert json.loads(one.run("felixctl cluster finalize --json"))["lacking"] == []
    two.stop()


def test_the_pipeline_launcher_passes_on_the_connection_the_arguments_and_the_status(network):
    directory = network.home / "bin"
    directory.mkdir()
    shutil.copy(network.programs / "felixctl", directory)
    host = network.add("one", directory)
    host.refused("felixctl pipeline run", 3, "felix-pipeline is not installed")
    (directory / "felix-pipeline").write_text(
        '#!/bin/sh\necho "$FELIX_BROKERS $FELIX_NAMESPACE $FELIX_AUTH_TOKEN $*" >&2\nexit 9\n'
    )
    (directory / "felix-pipeline").chmod(0o755)
    host.run("felixctl context add here --brokers 10.0.0.1:5000 --tenant t --token secret")
    host.refused("felixctl -n shop pipeline run --json -x a.yaml", 9, "10.0.0.1:5000 shop secret run --json -x a.yaml")
