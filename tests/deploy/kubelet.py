"""A real Kubernetes API server with its controllers, and an imitation of what runs on nodes.

The imitation stands in for the scheduler, the kubelet, volumes, load balancers and DNS. A pod is a set of namespaces
with the arguments, variables, mounts, user and probes of its manifest. A Service is a name for its endpoints.
"""

import base64
import contextlib
import json
import os
import re
import shlex
import socket
import ssl
import subprocess
import threading
import time
import urllib.error
import urllib.request

from rig.hosts import GATEWAY, SYSTEM_PATH, shell
from rig.namespaces import mounted
from rig.processes import end
from rig.waiting import PATIENCE, until

PORT = 6443
NAMESPACE = "shop"
PODS = f"/api/v1/namespaces/{NAMESPACE}/pods"
CLAIMS = f"/api/v1/namespaces/{NAMESPACE}/persistentvolumeclaims"
SECRETS = f"/api/v1/namespaces/{NAMESPACE}/secrets"
SERVICES = f"/api/v1/namespaces/{NAMESPACE}/services"
# As in deploy/packages/Containerfile.
IMAGE_COMMAND = ["felix-host", "run"]
IMAGE_VARIABLES = {"PATH": SYSTEM_PATH, "HOME": "/var/lib/felix", "FELIX_HOST_DIR": "/var/lib/felix/host"}
NO_PROXY = urllib.request.ProxyHandler({})


class Api:
    """The API server, etcd and the controllers."""

    def __init__(self, directory, cleanup):
        self.cleanup = cleanup
        self.directory, self.processes, self.token = directory, [], os.urandom(16).hex()
        self.url, self.config = f"https://{GATEWAY}:{PORT}", directory / "kubeconfig"
        self.authority, key = directory / "ca.crt", directory / "ca.key"
        new = "openssl req -x509 -newkey rsa:2048 -nodes -days 2"
        quiet = {"cwd": directory, "stderr": subprocess.DEVNULL}
        shell(f"{new} -subj /CN=ca -addext keyUsage=keyCertSign -keyout ca.key -out ca.crt", **quiet)
        leaf = f"-addext subjectAltName=IP:{GATEWAY} -addext basicConstraints=CA:FALSE"
        shell(f"{new} -subj /CN=api {leaf} -CA ca.crt -CAkey ca.key -keyout api.key -out api.crt", **quiet)
        (directory / "tokens").write_text(f"{self.token},admin,admin,system:masters\n")
        cluster = {"server": self.url, "certificate-authority": str(self.authority)}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": NAMESPACE}}],
            "current-context": "test",
        }
        self.config.touch(0o600)
        self.config.write_text(json.dumps(config))
        trust = ssl.create_default_context(cafile=self.authority)
        self.opener = urllib.request.build_opener(NO_PROXY, urllib.request.HTTPSHandler(context=trust))
        self.start("etcd --data-dir etcd")
        self.start(
            f"kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address {GATEWAY} --secure-port {PORT}"
            f" --advertise-address {GATEWAY} --tls-cert-file api.crt --tls-private-key-file api.key"
            " --token-auth-file tokens --authorization-mode RBAC --service-cluster-ip-range 10.96.0.0/24"
            f" --service-account-issuer {self.url} --service-account-key-file {key}"
            f" --service-account-signing-key-file {key} --disable-admission-plugins StorageObjectInUseProtection"
        )
        until(self.is_ready, "the API server")
        controllers = "statefulset,disruption,endpointslice,job,serviceaccount,garbagecollector"
        self.start(
            f"kube-controller-manager --kubeconfig {self.config} --controllers {controllers}"
            " --leader-elect=false --secure-port 0"
        )
        restricted = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.call("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": restricted}})
        for index in range(4):
            labels = {"topology.kubernetes.io/zone": f"zone-{index % 3}"}
            self.call("POST", "/api/v1/nodes", {"metadata": {"name": f"node-{index}", "labels": labels}})

    def start(self, line):
        words = shlex.split(line)
        with open(self.directory / f"{words[0]}.out", "w") as log:
            options = {"cwd": self.directory, "env": {"PATH": os.environ["PATH"]}, "stdout": log, "stderr": log}
            self.processes.append(subprocess.Popen(words, **options))
        self.cleanup.callback(self.processes[-1].wait)
        self.cleanup.callback(self.processes[-1].kill)

    def is_ready(self):
        for process in self.processes:
            assert process.poll() is None, (self.directory / f"{process.args[0]}.out").read_text()[-2000:]
        with contextlib.suppress(OSError):
            # The controllers give up if they start much earlier.
            return self.opener.open(f"{self.url}/readyz", timeout=PATIENCE).read() == b"ok"

    def call(self, method, path, body=None):
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        request = urllib.request.Request(self.url + path, body and json.dumps(body).encode(), headers, method=method)
        with self.opener.open(request, timeout=PATIENCE) as answer:
            return json.load(answer)

    def items(self, path):
        return self.call("GET", path)["items"]

    def secret(self, name):
        data = self.call("GET", f"{SECRETS}/{name}").get("data", {})
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    def helm(self, words):
        environment = {"PATH": os.environ["PATH"], "HOME": str(self.directory)}
        return shell(f"helm --kubeconfig {self.config} {words}", env=environment)


class Pod:
    """A running pod. Each has a new address."""

    def __init__(self, nodes, manifest):
        self.name, self.spec = manifest["metadata"]["name"], manifest["spec"]
        [self.container] = self.spec["containers"]
        self.status = None
        self.host = host = nodes.network.add(f"{self.name[-40:]}-{len(nodes.network.hosts)}")
        host.run(f"hostname {self.name}")
        user = self.spec["securityContext"]["runAsUser"]
        script = [f"mount --bind {nodes.programs(self.container['image'])} /usr/local/bin"]
        script += ["mount -t tmpfs none /run", "mount -t tmpfs none /var/lib"]
        volumes = {volume["name"]: volume for volume in self.spec["volumes"]}
        # The directories of the test are in /tmp, so that is covered last.
        for mount in sorted(self.container["volumeMounts"], key=lambda mount: mount["mountPath"] == "/tmp"):
            directory = self.provide(nodes, volumes[mount["name"]])
            script.append(f"mkdir -p {mount['mountPath']} && mount --bind {directory} {mount['mountPath']}")
        script = " && ".join([*script, "echo", "exec sleep infinity"])
        self.mounts = subprocess.Popen(["unshare", "--mount", "sh", "-c", script], stdout=subprocess.PIPE)
        nodes.network.cleanup.callback(end, self.mounts)
        assert self.mounts.stdout.readline(), script
        host.enter += [f"--mount=/proc/{self.mounts.pid}/ns/mnt", f"--setuid={user}", f"--setgid={user}"]
        host.environment = IMAGE_VARIABLES | {"KUBERNETES_SERVICE_HOST": GATEWAY, "KUBERNETES_SERVICE_PORT": str(PORT)}
        fields = {"metadata.name": self.name, "spec.nodeName": self.spec["nodeName"]}
        for variable in self.container["env"]:
            field = variable.get("valueFrom", {}).get("fieldRef", {}).get("fieldPath")
            host.environment[variable["name"]] = fields[field] if field else self.expand(variable.get("value", ""))
        self.start()

    def expand(self, text):
        return re.sub(r"\$\((\w+)\)", lambda found: self.host.environment[found[1]], text)

    def provide(self, nodes, volume):
        """Returns the directory of a volume."""
        directory = nodes.network.home / f"{self.host.name}-{volume['name']}"
        files = {}
        if claim := volume.get("persistentVolumeClaim"):
            directory = nodes.volume(claim["claimName"])
        elif secret := volume.get("secret"):
            files = nodes.api.secret(secret["secretName"])
        elif "projected" in volume:
            path = f"/api/v1/namespaces/{NAMESPACE}/serviceaccounts/{self.spec['serviceAccountName']}/token"
            token = nodes.api.call("POST", path, {"spec": {}})["status"]["token"]
            files = {"token": token, "namespace": NAMESPACE, "ca.crt": nodes.api.authority.read_text()}
        directory.mkdir(exist_ok=True)
        group = self.spec["securityContext"]["fsGroup"]
        os.chown(directory, 0, group)
        directory.chmod(0o2775)
        for name, text in files.items():
            (directory / name).write_text(text)
            (directory / name).chmod((volume.get("secret") or volume["projected"])["defaultMode"])
        return directory

    def start(self):
        line = shlex.join(map(self.expand, self.container.get("args", IMAGE_COMMAND)))
        with open(self.host.log, "a") as log:
            options = {"env": self.host.environment, "stdout": log, "stderr": log}
            self.host.service = subprocess.Popen(self.host.command(line), **options)

    def passes(self, kind):
        probe = self.container.get(kind, {})
        action = probe.get("httpGet") or probe.get("tcpSocket")
        if not action:
            return True
        [port] = [port["containerPort"] for port in self.container["ports"] if port["name"] == action["port"]]
        try:
            if "path" in action:
                url = f"http://{self.host.address}:{port}{action['path']}"
                urllib.request.build_opener(NO_PROXY).open(url, timeout=5).close()
            else:
                socket.create_connection((self.host.address, port), 5).close()
        except OSError:
            return False
        return True

    def remove(self):
        self.host.lose()
        self.mounts.kill()
        self.mounts.wait()


class Nodes:
    """Runs the pods of the API server, except those named in `held`."""

    def __init__(self, network, api):
        self.network, self.api, self.pods, self.held = network, api, {}, set()
        # The directories of programs for image tags other than the chart's.
        self.images = {}
        self.names, self.stopping = network.home / "hosts", threading.Event()
        self.names.write_text("127.0.0.1 localhost\n")
        api.cleanup.enter_context(mounted("--bind", self.names, at="/etc/hosts"))
        self.thread = threading.Thread(target=self.run)
        self.thread.start()

    def programs(self, image):
        return self.images.get(image.rpartition(":")[2], self.network.programs)

    def volume(self, claim):
        return self.network.home / self.api.call("GET", f"{CLAIMS}/{claim}")["metadata"]["uid"]

    def pod(self, name):
        return until(lambda: next((pod for pod in list(self.pods.values()) if pod.name == name), None), name)

    def run(self):
        while not self.stopping.wait(0.5):
            manifests = self.api.items(PODS)
            for gone in self.pods.keys() - {manifest["metadata"]["uid"] for manifest in manifests}:
                self.pods.pop(gone).remove()
            for manifest in manifests:
                try:
                    self.tend(manifest)
                except urllib.error.HTTPError as error:
                    # A controller or the test has changed something meanwhile.
                    if error.code not in (404, 409, 422):
                        raise
            self.write_names()

    def tend(self, manifest):
        metadata = manifest["metadata"]
        path, pod = f"{PODS}/{metadata['name']}", self.pods.get(metadata["uid"])
        if "deletionTimestamp" in metadata:
            if pod and pod.host.service.poll() is None:
                if pod.status != "stopping":
                    pod.status = "stopping"
                    pod.host.service.terminate()
            else:
                self.api.call("DELETE", path, {"gracePeriodSeconds": 0, "preconditions": {"uid": metadata["uid"]}})
        elif "nodeName" not in manifest["spec"]:
            node = f"node-{metadata['labels'].get('apps.kubernetes.io/pod-index', 0)}"
            self.api.call("POST", f"{path}/binding", {"metadata": {"name": metadata["name"]}, "target": {"name": node}})
        elif pod:
            self.report(pod, path)
        elif metadata["name"] not in self.held:
            for volume in manifest["spec"]["volumes"]:
                if claim := volume.get("persistentVolumeClaim"):
                    self.volume(claim["claimName"])
            self.pods[metadata["uid"]] = Pod(self, manifest)

    def report(self, pod, path):
        code, phase = pod.host.service.poll(), "Running"
        if code is not None and pod.spec["restartPolicy"] == "Always":
            pod.start()
        elif code is not None:
            phase = "Failed" if code else "Succeeded"
        status = (phase, code is None and pod.passes("readinessProbe"))
        if status != pod.status:
            now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
            ready = {"type": "Ready", "status": str(status[1]), "lastTransitionTime": now}
            address = {"podIP": pod.host.address, "podIPs": [{"ip": pod.host.address}]}
            self.api.call("PATCH", f"{path}/status", {"status": {"phase": phase, "conditions": [ready], **address}})
            pod.status = status

    def endpoints(self, service):
        path = f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices"
        slices = self.api.items(f"{path}?labelSelector=kubernetes.io/service-name={service}")
        return [one for part in slices for one in part["endpoints"] or [] if one["conditions"]["ready"]]

    def write_names(self):
        lines = ["127.0.0.1 localhost"]
        for service in self.api.items(SERVICES):
            name, annotations = service["metadata"]["name"], service["metadata"].get("annotations", {})
            names = [f"{name}.{NAMESPACE}.svc", f"{name}.{NAMESPACE}.svc.cluster.local"]
            if outside := annotations.get("external-dns.alpha.kubernetes.io/hostname"):
                names.append(outside)
                if not service["status"]["loadBalancer"]:
                    status = {"loadBalancer": {"ingress": [{"hostname": outside}]}}
                    self.api.call("PATCH", f"{SERVICES}/{name}/status", {"status": status})
            # The last pod comes first, so that clients meet one that is no member.
            for one in sorted(self.endpoints(name), key=lambda one: one["targetRef"]["name"], reverse=True):
                own = [f"{one['hostname']}.{names[1]}"] if "hostname" in one else []
                lines += [f"{one['addresses'][0]} {known}" for known in names + own]
        # One write of a fixed length, so that no reader finds the file empty.
        with open(self.names, "r+b", buffering=0) as file:
            file.write("\n".join(lines).ljust(4000, "\n").encode())


@contextlib.contextmanager
def kubernetes(network):
    directory = network.home / "kubernetes"
    directory.mkdir()
    with contextlib.ExitStack() as cleanup:
        api = Api(directory, cleanup)
        nodes = Nodes(network, api)
        try:
            yield nodes
        finally:
            nodes.stopping.set()
            nodes.thread.join()
            for pod in nodes.pods.values():
                pod.remove()
