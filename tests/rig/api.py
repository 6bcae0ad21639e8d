"""Calls the control plane's HTTP API, which is much cheaper than a run of felixctl."""

import itertools
import json
import urllib.error
import urllib.request

NUMBERS = itertools.count()
# What `felixctl dev` creates itself. Creating one of these again must not ask for other settings.
SEEDED = {"orders", "config", "stats"}


class Refused(AssertionError):
    """An HTTP request was answered with an error."""

    def __init__(self, request, status, body):
        super().__init__(f"{request}: {status} {body}")
        self.status, self.body = status, body


class Api:
    """The API of a running control plane. `connect` makes it usable."""

    def connect(self, ready, secret_file):
        """Takes the addresses and tokens from the fields of a ready file."""
        self.ready, self.secret_file = ready, secret_file
        self.addresses, self.ca_file, self.server_name = ready["brokers"], ready["ca_file"], ready["server_name"]
        self.tenant, self.namespace, self.token = ready["tenant"], ready["namespace"], ready["token"]
        self.controlplane_url, self.controlplane_token = ready["controlplane_url"], ready["controlplane_token"]
        self.bootstrap_url = ready["bootstrap_url"]
        self.copies = min(len(self.addresses), 3)
        # The control plane's token for each tenant that the test has created.
        self.tenants = {}

    def request(self, method, path, body=None, tenant="dev"):
        token = self.tenants.get(tenant, self.controlplane_token)
        return send(method, self.controlplane_url + path, body, {"Authorization": f"Bearer {token}"})

    def path(self, tenant="dev"):
        """The path of the namespace. Other tenants have only their default one."""
        return f"/v1/tenants/{tenant}/namespaces/{self.namespace if tenant == self.tenant else 'default'}"

    def replicated(self):
        """The settings that put a copy on each of up to three brokers."""
        return {"replication_factor": self.copies, "consistency": "Quorum"} if self.copies > 1 else {}

    def create_stream(self, *, name=None, tenant="dev", **settings):
        """Creates a replicated stream with one shard, unless the settings say otherwise. Returns its name."""
        name = name or f"stream-{next(NUMBERS)}"
        if settings.get("durable", True):
            settings = self.replicated() | settings
        self.request("POST", f"{self.path(tenant)}/streams", stream_of(name, settings), tenant)
        return name

    def create_streams_together(self, count):
        """Creates streams in one batch, and returns their names."""
        names = [f"stream-{next(NUMBERS)}" for _ in range(count)]
        streams = [stream_of(name, self.replicated()) for name in names]
        self.request("POST", f"{self.path()}/resources", {"streams": streams})
        return names

    def create_cache(self, *, name=None, **settings):
        """Creates a replicated cache with one shard, unless the settings say otherwise. Returns its name."""
        name = name or f"cache-{next(NUMBERS)}"
        if settings.get("durable", True):
            settings = self.replicated() | settings
        self.request("POST", f"{self.path()}/caches", {"cache": name, **unflushed(name), **settings})
        return name

    def delete_stream(self, name):
        self.request("DELETE", f"{self.path()}/streams/{name}")

    def topic(self, stream):
        """The name by which Kafka clients know a stream of the namespace."""
        return stream if self.namespace == "default" else f"{self.namespace}.{stream}"

    def create_topic(self, **settings):
        return self.topic(self.create_stream(**settings))

    def assignments(self, name=None, kind="stream"):
        """The leader and replicas of each shard of a stream or cache of the namespace, or of all shards."""
        path = "/v1/shard-assignments?limit=1000"
        if name:
            path += f"&resource={kind}:{self.tenant}/{self.namespace}/{name}"
        return self.request("GET", path)["items"]

    def create_tenant(self, tenant, admin="p:admin"):
        """Creates a tenant with keys, an administrator and the namespace `default`, unless it exists."""
        if tenant in self.tenants:
            return
        self.bootstrap(tenant, "initialize", {"display_name": tenant, "initial_admin_principals": [admin]})
        wanted = {"principal": admin, "audience": "felix-controlplane", "ttl_seconds": 3600}
        self.tenants[tenant] = self.bootstrap(tenant, "dev-token", wanted)["felix_token"]
        self.request("POST", f"/v1/tenants/{tenant}/namespaces", {"namespace": "default"}, tenant)

    def mint(self, permissions, *, tenant="dev", seconds=None):
        """A token for brokers that is narrowed to these permissions."""
        body = {"principal": "p:dev" if tenant == self.tenant else "p:admin"}
        if permissions:
            body |= {"requested": [], "permissions": permissions}
        if seconds is not None:
            body["ttl_seconds"] = seconds
        return self.bootstrap(tenant, "dev-token", body)["felix_token"]

    def bootstrap(self, tenant, action, body):
        secret = self.secret_file.read_text().strip()
        url = f"{self.bootstrap_url}/internal/bootstrap/tenants/{tenant}/{action}"
        return send("POST", url, body, {"X-Felix-Bootstrap-Token": secret})


def unflushed(name):
    """Most tests are not about durability, and need not wait for flushes. `sync=None` asks for the default."""
    return {} if name in SEEDED else {"sync": "periodic"}


def stream_of(name, settings):
    """The body that creates a durable stream with one shard, unless the settings say otherwise."""
    return {
        "stream": name,
        "kind": "Stream",
        "shards": 1,
        "retention": {"max_age_seconds": None, "max_size_bytes": None},
        "consistency": "Leader",
        "delivery": "AtLeastOnce",
        "durable": True,
        **unflushed(name),
        **settings,
    }


def send(method, url, body, headers):
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, {"Content-Type": "application/json", **headers}, method=method)
    try:
        with urllib.request.urlopen(request, timeout=60) as answer:
            text = answer.read()
    except urllib.error.HTTPError as error:
        raise Refused(f"{method} {url}", error.code, error.read().decode(errors="replace")) from None
    return json.loads(text) if text else None
