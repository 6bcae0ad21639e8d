"""Installs the Helm chart on a real API server, with the imitated nodes of kubelet.py.

It needs helm, etcd, kube-apiserver and kube-controller-manager.
The released chart runs the same programs, unless FELIX_RELEASED_PROGRAMS names a directory of older ones.
"""

import contextlib
import json
import os
import random
import subprocess
import threading
import time
import urllib.error

import pytest

from deploy.kubelet import CLAIMS, NAMESPACE, PODS, SECRETS, SERVICES, kubernetes
from rig.hosts import shell
from rig.processes import ROOT
from rig.waiting import PATIENCE, until

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]

CHART = ROOT / "deploy/helm/felix"
# Its pods waited for a person.
RELEASED = "74363e14"
WAIT = "--wait --timeout 10m"
SERVICE = f"felix-client.{NAMESPACE}.svc"
FIRST = ["felix-0", "felix-1", "felix-2"]
BACKUPS = "--set backup.enabled=true --set backup.claimName=backups"
CONSOLE = (
    "--set console.enabled=true,console.issuer=http://127.0.0.1:9400"
    " --set console.clientId=console,console.publicUrl=https://felix.example"
)


def host(nodes, name="felix-0"):
    return nodes.pod(name).host


def await_ready(nodes, names=FIRST):
    def ready():
        return sorted(one["targetRef"]["name"] for one in nodes.endpoints("felix-client"))

    until(lambda: ready() == names, f"{names} to be the ready pods")


def await_log(nodes, name, words):
    until(lambda: words in host(nodes, name).log.read_text(), f"{name} to log {words!r}")


def founders(nodes):
    return sum(log.read_text().count("founded a new cluster") for log in nodes.network.home.glob("*.log"))


def lose_volumes(nodes, *names):
    """The pods vanish with their volumes, and new ones are made."""
    lost = [nodes.pod(name) for name in names]
    for name in names:
        nodes.api.call("DELETE", f"{CLAIMS}/data-{name}")
    for name in names:
        nodes.api.call("DELETE", f"{PODS}/{name}", {"gracePeriodSeconds": 0})
    until(lambda: not any(pod in list(nodes.pods.values()) for pod in lost), "the pods to go")
    addresses = {pod.host.address for pod in lost}
    until(lambda: not any(one["addresses"][0] in addresses for one in nodes.endpoints("felix-client")), "the Service")


def may_evict(nodes, name):
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
    try:
        return bool(nodes.api.call("POST", f"{PODS}/{name}/eviction?dryRun=All", eviction))
    except urllib.error.HTTPError as error:
        assert error.code == 429, error
        return False


def is_refused(nodes, setting):
    try:
        nodes.api.helm(f"upgrade felix {CHART} --reuse-values --dry-run=server --set {setting}")
    except subprocess.CalledProcessError:
        return True
    return False


def application(nodes):
    """A machine that knows one name, the authority's Secret and a key."""
    admin, machine, scratch = host(nodes), nodes.network.add("one"), nodes.network.home
    admin.run("felixctl stream create orders --shards 3")
    admin.run("felixctl service-account create shop --role role:tenant-admin --out /tmp/key")
    (scratch / "key").touch(0o600)
    (scratch / "key").write_text(admin.run("cat /tmp/key"))
    (scratch / "ca.crt").write_text(until(lambda: nodes.api.secret("felix-ca").get("ca.crt"), "the authority"))
    machine.environment |= {
        "FELIX_BROKERS": f"{SERVICE}:5000",
        "FELIX_CONTROLPLANE_URL": f"https://{SERVICE}:8443",
        "FELIX_CA_FILE": str(scratch / "ca.crt"),
        "FELIX_CONTROLPLANE_CA": str(scratch / "ca.crt"),
        "FELIX_AUTH_TENANT": "default",
        "FELIX_SERVICE_ACCOUNT_KEY_FILE": str(scratch / "key"),
    }
    machine.run("felixctl pub orders hello")
    return machine


@contextlib.contextmanager
def load(machine):
    """Publishes all the time, and then checks that every acknowledged record is there. Yields the failed publishes."""
    acknowledged, failures, stop = [], [], threading.Event()

    def publish():
        batch = random.randrange(1 << 60)
        while not stop.wait(0.2):
            batch += 1
            records = [f"{batch}-{number}" for number in range(20)]
            done = machine.attempt("felixctl pub orders --idempotent", "\n".join(records))
            if done.returncode:
                failures.append(done.stderr)
            else:
                acknowledged.extend(records)

    thread = threading.Thread(target=publish)
    thread.start()
    try:
        until(lambda: acknowledged, "some load")
        yield failures
    finally:
        stop.set()
        thread.join()
    assert set(acknowledged) <= set(machine.run("felixctl read orders").split())


def back_up(nodes):
    """Runs the CronJob's job once, and returns the directory of the backup."""
    until(lambda: nodes.api.secret("felix-backup"), "the key for backups")
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    nodes.api.call("POST", CLAIMS, {"metadata": {"name": "backups"}, "spec": claim})
    batch = f"/apis/batch/v1/namespaces/{NAMESPACE}"
    template = nodes.api.call("GET", f"{batch}/cronjobs/felix-backup")["spec"]["jobTemplate"]
    nodes.api.call("POST", f"{batch}/jobs", {"metadata": {"name": "now"}, "spec": template["spec"]})
    ended = until(lambda: nodes.api.call("GET", f"{batch}/jobs/now")["status"].get("conditions"), "the job")
    assert ended[0]["type"] in ("Complete", "SuccessCriteriaMet"), ended
    [index] = nodes.volume("backups").glob("*/cluster-backup.json")
    return index.parent


def test_pods_form_a_cluster_and_survive_a_rolling_restart_and_a_lost_volume(network):
    with kubernetes(network) as nodes:
        nodes.api.helm(f"install felix {CHART} --set zones=true {WAIT}")
        machine, authority = application(nodes), nodes.api.secret("felix-ca")
        assert json.loads(machine.run("felixctl stream info orders --json"))["replication_factor"] == 3
        assert {broker["zone"] for broker in host(nodes).items("felixctl broker ls")} == {"zone-0", "zone-1", "zone-2"}
        host(nodes, "felix-2").await_health()

        before = set(nodes.pods)
        with load(machine) as failures:
            nodes.api.helm(f"upgrade felix {CHART} --reuse-values --set podAnnotations.restart=now {WAIT}")
        assert not failures and not before & set(nodes.pods), failures

        with load(machine):
            until(lambda: may_evict(nodes, "felix-1"), "the budget")
            nodes.held.add("felix-0")
            lose_volumes(nodes, "felix-0")
            until(lambda: not may_evict(nodes, "felix-1"), "the budget to be used up")
            await_ready(nodes, ["felix-1", "felix-2"])
            nodes.held.clear()
            until(lambda: may_evict(nodes, "felix-1"), "the budget")
            # The budget allows only what the health report allows.
            host(nodes).run("felixctl broker can-stop felix-1")
        host(nodes).await_health()
        assert founders(nodes) == 1 and nodes.api.secret("felix-ca") == authority
        logs = "".join(log.read_text() for log in network.home.glob("*.log"))
        assert "fsk_" not in logs and "unknown variable" not in logs


def test_a_rollout_stops_no_pod_while_another_is_down(network):
    with kubernetes(network) as nodes:
        nodes.api.helm(f"install felix {CHART} {WAIT}")
        machine, before = application(nodes), set(nodes.pods)

        def take_down(name):
            nodes.held.add(name)
            nodes.api.call("DELETE", f"{PODS}/{name}", {"gracePeriodSeconds": 0})
            await_ready(nodes, [it for it in FIRST if it != name])

        def check_that_it_serves_until_the_other_returns(pod):
            until(lambda: "keeps serving" in pod.host.log.read_text(), f"{pod.name} to be deleted")
            machine.run("felixctl pub orders during --count 30 --idempotent --timeout 60s")
            assert pod.host.service.poll() is None
            nodes.held.clear()
            assert pod.host.service.wait(PATIENCE) == 0

        second, third = nodes.pod("felix-1"), nodes.pod("felix-2")
        take_down("felix-0")
        nodes.api.helm(f"upgrade felix {CHART} --reuse-values --set podAnnotations.restart=now")
        check_that_it_serves_until_the_other_returns(third)
        # The rollout now waits for minReadySeconds, during which a pod fails again.
        await_ready(nodes)
        take_down("felix-0")
        check_that_it_serves_until_the_other_returns(second)
        await_ready(nodes)
        assert not before & set(nodes.pods)

        take_down("felix-0")
        nodes.api.helm(f"uninstall felix {WAIT}")
        until(lambda: not nodes.pods, "the pods to go")


def test_the_console_a_fourth_pod_and_a_rotation_reach_their_services_and_secret(network):
    with kubernetes(network) as nodes:
        nodes.api.helm(f"install felix {CHART} {CONSOLE} {WAIT}")
        machine, before = application(nodes), set(nodes.pods)
        [port] = nodes.api.call("GET", f"{SERVICES}/felix-console")["spec"]["ports"]
        assert "<html" in machine.run(f"curl --fail -L http://felix-console.{NAMESPACE}.svc:{port['targetPort']}/")
        assert is_refused(nodes, "replicas=1") and not is_refused(nodes, "replicas=0")
        nodes.api.helm(f"upgrade felix {CHART} --reuse-values --set replicas=4 {WAIT}")
        assert before < set(nodes.pods) and len(host(nodes).items("felixctl controlplane members ls")) == 3
        assert len(machine.items("felixctl stream ls")) == 1
        fourth = f"--connect-to ::{host(nodes, 'felix-3').address}: --cacert {network.home}/ca.crt"
        machine.run(f"curl --fail {fourth} https://{SERVICE}:8443/v1/system/ready")
        lose_volumes(nodes, "felix-3")
        await_ready(nodes, [*FIRST, "felix-3"])

        host(nodes).run("felixctl cluster rotate-ca")
        until(lambda: nodes.api.secret("felix-ca")["ca.crt"].count("BEGIN") == 2, "both authorities")


def test_a_wrong_domain_founds_nothing_and_an_external_one_cannot_be_dropped(network):
    with kubernetes(network) as nodes:
        nodes.api.helm(f"install felix {CHART} --set clusterDomain=cluster.locl")
        for name in FIRST:
            await_log(nodes, name, "correct clusterDomain")
        assert founders(nodes) == 0
        nodes.api.helm(f"uninstall felix {WAIT}")
        until(lambda: not nodes.pods, "the pods to go")
        nodes.api.helm(f"install felix {CHART} --set external.domain=felix.example {WAIT}")
        assert is_refused(nodes, "external.domain=") and not is_refused(nodes, "metrics=true")


def test_lost_volumes_start_no_second_cluster_and_a_person_restores_a_backup(network):
    with kubernetes(network) as nodes:
        nodes.api.helm(f"install felix {CHART} {BACKUPS} {WAIT}")
        machine, backup, authority = application(nodes), back_up(nodes), nodes.api.secret("felix-ca")

        for lost in (FIRST[:2], FIRST):
            lose_volumes(nodes, *lost)
            for name in lost:
                await_log(nodes, name, "restore a backup")
                assert nodes.pod(name).passes("livenessProbe") and not nodes.pod(name).passes("readinessProbe")
        nodes.api.helm(f"uninstall felix {WAIT}")
        until(lambda: all(pod.name not in FIRST for pod in list(nodes.pods.values())), "the pods to go")
        nodes.api.helm(f"install felix {CHART} {BACKUPS}")
        for name in FIRST:
            await_log(nodes, name, "restore a backup")
        assert founders(nodes) == 1

        shell(f"cp -a {backup} {nodes.volume('data-felix-0')}/backup")
        host(nodes).run("felixctl cluster restore /var/lib/felix/backup")
        host(nodes).run("felixctl cluster init")
        await_ready(nodes)
        assert until(lambda: nodes.api.secret("felix-ca"), "the authority") != authority
        (network.home / "ca.crt").write_text(nodes.api.secret("felix-ca")["ca.crt"])
        until(lambda: machine.attempt("felixctl read orders").stdout == "hello\n", "the records")
        until(lambda: nodes.api.secret("felix-backup"), "a new key for backups")


def test_kills_while_the_cluster_forms_end_in_one_cluster(network):
    with kubernetes(network) as nodes:
        nodes.api.helm(f"install felix {CHART} --set external.domain=felix.example")
        # Each pod is killed as soon as it has written the file of each step.
        steps = {"felix-0": ["ca.key", "controlplane", "admin.key", "host.json"]}
        steps |= {"felix-1": ["host.key", "host.json"], "felix-2": ["host.json", "controlplane"]}

        def kill(name):
            pod, directory = nodes.pod(name), nodes.volume(f"data-{name}") / "host"
            for step in steps[name]:
                while not ((directory / step).exists() and pod.host.service.poll() is None):
                    if nodes.stopping.is_set():
                        return
                    # A host does not announce the files of its setup, so this polls for them.
                    time.sleep(0.001)
                service = pod.host.service
                service.kill()
                service.wait()

        killers = [threading.Thread(target=kill, args=[name]) for name in FIRST]
        for killer in killers:
            killer.start()
        until(lambda: not any(killer.is_alive() for killer in killers), "the kills")
        await_ready(nodes)
        assert len({host(nodes, name).run("cat /var/lib/felix/host/ca.pem") for name in FIRST}) == 1
        host(nodes).await_health()
        assert len(host(nodes).items("felixctl controlplane members ls")) == 3

        host(nodes).run("felixctl stream create orders")
        host(nodes).run("felixctl service-account create billing --role role:worker --credentials /tmp/billing.felix")
        text, file = host(nodes).run("cat /tmp/billing.felix"), network.home / "billing.felix"
        assert "felix-2.felix.example:5000" in text and ".svc" not in text
        file.touch(0o440)
        file.write_text(text)
        network.add("one").run("felixctl pub orders hello", FELIX_CREDENTIALS=str(file))


def test_a_cluster_of_the_released_chart_upgrades_even_with_an_empty_first_pod(network):
    with kubernetes(network) as nodes:
        shell(f"git -C {ROOT} archive --output {network.home}/old.tar {RELEASED}:deploy/helm")
        shell("tar -xf old.tar", cwd=network.home)
        nodes.images["released"] = os.environ.get("FELIX_RELEASED_PROGRAMS", network.programs)
        nodes.api.helm(f"install felix {network.home}/felix --set metrics=true,image.tag=released")
        until(lambda: len(nodes.endpoints("felix")) == 3, "the pods' names")
        printed = host(nodes).run("felixctl cluster init --name first").splitlines()
        for name, line in zip(FIRST[1:], [line for line in printed if "cluster join" in line], strict=True):
            host(nodes, name).run(line)
        host(nodes).run("felixctl stream create orders")
        host(nodes).run("felixctl pub orders hello")
        host(nodes).await_health()

        # The first pod of the new chart is empty, and so is the Secret.
        nodes.held.update(FIRST)
        lose_volumes(nodes, "felix-0")
        nodes.api.helm(f"upgrade felix {CHART} --reuse-values --set image.tag=")
        until(lambda: "args" in nodes.api.items(PODS)[0]["spec"]["containers"][0] or recreate(nodes), "the new pod")
        nodes.held.remove("felix-0")
        await_log(nodes, "felix-0", "its volume may hold a cluster")
        nodes.held.clear()
        nodes.api.helm(f"upgrade felix {CHART} --reuse-values {WAIT}")
        assert founders(nodes) == 0 and host(nodes).run("felixctl read orders") == "hello\n"
        assert {broker["name"] for broker in host(nodes).items("felixctl broker ls")} == {"first", *FIRST[1:]}
        host(nodes).run("felixctl cluster finalize")
        ready = f"curl --fail --cacert /var/lib/felix/host/ca.pem https://{SERVICE}:8443/v1/system/ready"
        until(lambda: host(nodes).attempt(ready).returncode == 0, "the Service's name")

        nodes.api.call("PATCH", f"{SECRETS}/felix-cluster", {"data": None})
        until(lambda: "formed" in nodes.api.secret("felix-cluster"), "the mark")


def recreate(nodes):
    with contextlib.suppress(urllib.error.HTTPError):
        nodes.api.call("DELETE", f"{PODS}/felix-0", {"gracePeriodSeconds": 0})
