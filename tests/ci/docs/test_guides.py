"""Runs the commands of the guides as they are printed. PAGES says for every code block who runs it, or why nothing does.

Needs curl, jq, kcat and openssl.
"""

import pytest

from ci.docs.pages import NotRun, Run, RunBy, RunPython, Save, Shell, Shows, Step, follow
from rig.cluster import STRETCHED
from rig.processes import PROGRAMS as BUILT
from rig.processes import ROOT

DOCS = ROOT / "docs"
TASK_PAGES = ["getting-started.md", "kafka.md", "gateway.md", "operating.md"]
GUIDES = [f"guides/{page.name}" for page in DOCS.glob("guides/*.md")]

FRAGMENT = "a fragment of code or settings, with no command"
DIAGRAM = "a diagram"
PROGRAMS = "tests/clients/test_manual_programs.py"
COMPILES = "compiles Felix for minutes; the long suite tests the packages"
# The test's endpoints are on loopback.
ALLOW_PRIVATE = "echo '    allow_private: true'"

DEV = Shell("felixctl dev --ready-file node.json &\nawait test -e node.json")
CLUSTER = Shell(f"""FELIX_CONTROLPLANE_FAILURE_TIMEOUT_MS={STRETCHED} \\
  felixctl dev --port-base 0 --ephemeral --nodes 3 --ready-file node.json &
  await test -e node.json""")
ORDER = Shell("felixctl pub orders hello")
# Python finds our package in the working directory, before the published one of the same name.
OUR_PACKAGE = Shell(f"""mkdir felix; ln -s '{ROOT}'/clients/python/felix/*.py felix
  ln -s '{BUILT}/libfelix_python.so' felix/_native.abi3.so""")
CERTIFICATES = Shell("""mkdir -p /etc/felix && (cd /etc/felix && umask 077
  new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
  $new -subj /CN=authority -keyout ca.key -out ca.pem
  $new -subj /CN=felix.example -addext subjectAltName=DNS:felix.example -addext basicConstraints=CA:FALSE \\
    -CA ca.pem -CAkey ca.key -keyout key.pem -out cert.pem
  openssl rand -hex 24 >bootstrap.secret)""")
# The page relies on these defaults. As variables, they get free ports like its other addresses.
DEFAULT_PORTS = Shell("""export FELIX_CONTROLPLANE_BIND=127.0.0.1:8443 FELIX_BOOTSTRAP_BIND_ADDR=127.0.0.1:9095 \\
  FELIX_QUIC_BIND=127.0.0.1:5000 FELIX_BROKER_METRICS_BIND=127.0.0.1:8080 FELIX_KAFKA_METRICS_BIND=127.0.0.1:8082 \\
  FELIX_CONTROLPLANE_URL=http://127.0.0.1:8443 FELIX_KAFKA_CONTROLPLANE_URL=http://127.0.0.1:8443""")
# Stands for the browser, and signs in at the node's own provider.
BROWSER = Shell("""mkdir bin; printf '#!/bin/sh\\ncurl -fsL "$1&prompt=none&login_hint=ada"' >bin/xdg-open
  chmod +x bin/xdg-open""")
START_BROKER = Shell("felix-broker --config broker.toml & broker=$!\nawait_ready http://127.0.0.1:8080/ready")


def checked_pipeline(marker: str, file: str, *more: Shell) -> list[Step]:
    """Checks a block that has only destinations, in a file that adds a source."""
    head = Shell(f"printf 'name: example\\nsource: {{stream: orders}}\\n' >{file}")
    return [head, Save(marker, file), *more, Shell(f"felixctl pipeline check {file}")]


PAGES: dict[str, list[Step]] = {
    "getting-started.md": [
        # The programs are built already.
        Run("cargo build", {"cargo build": "# cargo build", "node.json": "node.json &"}),
        Shell("await test -e node.json"),
        Run("felixctl pub", prints=("hello\n",)),
        Run("group consume", prints=("hello\n",)),
        Run("cache put", prints=("dark",)),
    ],
    "kafka.md": [
        Run(
            "felixctl dev &",
            {" &": " --ready-file node.json & await test -e node.json", "felixctl sub": "stop_at hello felixctl sub"},
            prints=("hello\n",),
        ),
        Run("quota set"),
        NotRun("needs an identity provider with the client credentials grant", "method=oidc", "sasl.jaas.config"),
    ],
    "gateway.md": [
        DEV,
        Save("oidc_issuer", "gateway.toml"),
        Save("[scope]", "scope.toml"),
        Shell("""GATEWAY_LISTEN=127.0.0.1:8099 GATEWAY_TENANT=dev GATEWAY_SCOPE_FILE=scope.toml \\
          GATEWAY_FELIX_BROKERS=127.0.0.1:5000 GATEWAY_FELIX_CA_FILE=$(jq -r .ca_file node.json) \\
          GATEWAY_FELIX_CONTROL_PLANE=http://127.0.0.1:8443 felix-gateway --config gateway.toml &
          await_ready http://127.0.0.1:8099/live"""),
    ],
    "operating.md": [NotRun("needs systemd and a spare disk", "mount /dev/DISK"), DEV, Run("quota usage")],
    "guides/backup.md": [
        # The line for S3 is left out, because it needs an object store.
        RunBy("tests/deploy/test_first_day.py", "cluster backup", "cluster restore"),
        NotRun("needs systemd", "felix-backup.timer"),
        DEV,
        ORDER,
        Run("felixctl backup"),
        Shell("kill $!; wait; rm -f node.json"),
        CLUSTER,
        Shell("openssl rand -hex 32 >backup.key"),
        Run("--incremental", {"s3://backups/felix": "incremental"}),
    ],
    "guides/download.md": [RunBy("tests/deploy/test_release.py", "install.sh", ".deb", "pip install", "npm install")],
    "guides/restore-stream.md": [
        CLUSTER,
        Shell("""felixctl cache create sessions && felixctl pub orders hello
          felixctl cluster backup /backup/monday && felixctl cache rm sessions --yes"""),
        Run("--dry-run"),
        Run("hold-retention"),
        Run("schedule resume"),
    ],
    "guides/browser-client.md": [
        NotRun("needs the npm registry; newcomer.test.mjs installs the packed client offline", "npm init"),
        RunBy("tests/adapters/browser/newcomer.test.mjs", "<!-- index.html", "// app.js", "// vite.config.mjs"),
        NotRun(FRAGMENT, "signal }", "localStorage", "client.presence", "ManualClock"),
    ],
    "guides/browser-sign-in.md": [
        NotRun(FRAGMENT, "<a href", "proxy_pass"),
        DEV,
        Run("token.delegate", {"tenant:acme": "tenant:dev"}),
    ],
    "guides/caches.md": [
        DEV,
        Run("cache create settings", prints=("dark", "light")),
        RunBy(PROGRAMS, "import felix"),
        Run("counter add settings hits", prints=("6\n",)),
        Run("rate-ann", prints=("allowed\nallowed\nrefused\n",)),
        Run("--durable false"),
    ],
    "guides/cluster.md": [CLUSTER, Run("--replication 3")],
    "guides/coming-from-redis.md": [RunBy(PROGRAMS, "session:ann", "thumbnails", "sums")],
    "guides/command-line.md": [
        DEV,
        ORDER,
        Run("stream ls", {"felixctl sub": "stop_at hello felixctl sub --from earliest"}, prints=("hello\n",)),
        Run("--ndjson"),
        Shell("""felixctl stream rm copy --yes; felixctl stream create copy; mkfifo lines
          felixctl pub copy <lines & exec 3>lines; seq 5000 >&3
          await_output 5000 felixctl read copy --last 1; kill $!; wait $! || true"""),
        Shows("error: interrupted"),
    ],
    "guides/commits.md": [
        DEV,
        Run("felixctl commit", prints=("paid",)),
        RunBy(PROGRAMS, "import felix"),
        Run("--retention-covers-commits"),
    ],
    "guides/compose.md": [
        NotRun("needs Docker; tests/deploy/compose takes similar steps", "kill", "felix-ca.pem", "kcat", "idp add"),
    ],
    "guides/connecting.md": [
        DEV,
        Run("service-account create"),
        # Only the brokers of a cluster announce their listeners.
        Shell("""sed -i 's/^kafka = .*/kafka = ["127.0.0.1:9092"]/' billing.felix"""),
        Run("credentials kafka", {"kcat -F": "stop_at hello kcat -u -F"}),
        NotRun("needs an SSH server; tests/deploy/test_connecting.py imitates the tunnel", "ssh -N"),
    ],
    "guides/groups.md": [
        NotRun(FRAGMENT, "let mut consumer"),
        DEV,
        Shell("felixctl stream create payments; felixctl stream create reports"),
        Run("group settings"),
        Run("schedule ls", prints=("remind me",)),
        Run("schedule add"),
    ],
    "guides/history.md": [
        Run("felixctl dev", {" &": " --ready-file node.json & await test -e node.json"}, prints=("LOCAL",)),
        # The node's directory stands for the bucket.
        Run("history set", {"s3://acme-felix/history": '"$PWD/history"'}),
    ],
    "guides/identity.md": [
        DEV,
        Save('"issuer"', "issuer.json"),
        Shell("""status=$(curl -sS -o answer -w '%{http_code}' --oauth2-bearer "$(jq -r .controlplane_token node.json)" \\
          --json @issuer.json http://127.0.0.1:8443/v1/tenants/dev/idp-issuers); cat answer; test "$status" = 204"""),
    ],
    "guides/install.md": [
        NotRun(COMPILES, "deploy/package"),
        RunBy("tests/rig/hosts.py", "cluster init", "--replace one"),
        RunBy("tests/deploy/test_on_call.py", "laptop$"),
    ],
    "guides/jobs.md": [
        RunBy("tests/clients/test_queue_programs.py", "def send", "function send", "job.result", "job.result"),
        NotRun(DIAGRAM, "stateDiagram"),
        DEV,
        OUR_PACKAGE,
        RunPython("add_many", prints=("[4, 9, 16]\n",)),
        RunPython("expires=", prints=("job_expired\n",)),
        RunPython("once=", prints=("1 1 2\n",)),
        RunPython("txn.cancel", prints=("published holiday\nits timeout is cancelled\n",)),
    ],
    "guides/keyv.md": [RunBy("tests/clients/test_node_applications.py", "cache create", "KeyvFelix")],
    "guides/kubernetes.md": [
        NotRun("needs Kubernetes and an image registry", "helm install", "create secret", "cluster restore"),
    ],
    "guides/leaving-kafka.md": [
        RunBy(
            "tests/adapters/pipeline/test_cutover.py",
            "name: leave-kafka",
            "pipeline run",
            "pipeline cutover",
            "moved to",
        ),
    ],
    "guides/locks.md": [
        DEV,
        RunBy("tests/clients/test_locks_and_catalogue.py", "import felix", "@felix/node"),
        Run("cache create felix-locks"),
    ],
    "guides/moves.md": [
        CLUSTER,
        Run("can-stop"),
        # Before the block that removes a broker.
        Run("shard move"),
        Run("broker drain", {"remove dev-2": "remove dev-2 --yes"}),
    ],
    "guides/node-testing.md": [RunBy("tests/clients/test_node_applications.py", "sandbox")],
    "guides/node.md": [
        NotRun(COMPILES, "npm pack"),
        RunBy("tests/clients/test_guides.py", "client.publish", "tryPut", ".worker("),
    ],
    "guides/operating-jobs.md": [
        DEV,
        Run("queue create", prints=("added job january", "scheduled", "cancelled january")),
        Run("stream create emails"),
        Run("group pause", prints=("paused send", "resumed send")),
        Run("jobs running", prints=("mail server down",)),
        Run("jobs counts", prints=("RETRIED",)),
        Run("jobs cancel", prints=("cancelled",)),
        Run("schedule run", prints=("digest is due now",)),
        NotRun(FRAGMENT, "group.pause()"),
    ],
    "guides/operators.md": [RunBy("tests/deploy/test_first_day.py", "role:operator")],
    "guides/pipelines.md": [
        DEV,
        Save("name: big-orders", "big-orders.yaml"),
        Run(
            "dlq ls",
            {
                ".yaml &": ".yaml 2>run.log & await grep -qs started run.log",
                "felixctl pipeline dlq": "await_output orders/ felixctl pipeline dlq",
            },
        ),
        Shows("no_such_key"),
        Shell("""mkdir -p /run/secrets; umask 077; openssl rand -hex 32 >/run/secrets/pii
          echo "whsec_$(openssl rand -base64 32)" >billing.secret; export BILLING_TOKEN=token"""),
        *checked_pipeline("hmac_sha256", "reshape.yaml"),
        *checked_pipeline("secret_headers", "webhook.yaml", Shell(f"{ALLOW_PRIVATE} >>webhook.yaml")),
        # For test_changes.py beside it.
        RunBy("tests/adapters/pipeline/instances.py", "name: customers", "run customers.yaml"),
        Save("name: masked-orders", "masked.yaml"),
        Shell("felixctl pipeline check masked.yaml"),
        *checked_pipeline("split:", "split.yaml"),
    ],
    "guides/providers.md": [
        NotRun("needs Entra ID", "--subject-claim oid"),
        NotRun("needs Okta", "email groups"),
        NotRun("needs Auth0", "onExecutePostLogin", "--groups-claim"),
        NotRun("needs Google", "google.secret"),
    ],
    "guides/django.md": [RunBy("tests/clients/python/test_django.py", "cache create", "CACHES", "cache.set")],
    "guides/python-testing.md": [RunBy("tests/clients/python/test_fixtures.py", "felix_sandbox")],
    "guides/python.md": [
        NotRun(COMPILES, "pip install"),
        RunBy("tests/clients/test_guides.py", "client.publish", "asyncio", ".worker("),
    ],
    "guides/rooms.md": [RunBy("clients/felixctl/tests/dev/usability.rs", "template set", "role:editors")],
    "guides/separate-programs.md": [
        CERTIFICATES,
        DEFAULT_PORTS,
        Run("FELIX_BOOTSTRAP_ENABLED", {" felix-controlplane\n": " FELIX_SHUTDOWN_PREDRAIN_MS=0 felix-controlplane &\n"}),
        Shell("await_ready http://127.0.0.1:8081/ready"),
        Run("bootstrap()"),
        Save("data_dir", "broker.toml"),
        START_BROKER,
        Save("broker_ca", "kafka.toml"),
        Shell("felix-kafka --config kafka.toml &\nawait_ready http://127.0.0.1:8082/ready"),
        Run("kcat", prints=("hello\n",)),
        Run("--broker-admin-url"),
        Shell("felixctl backup verify /backup/single"),
        Run("credential.json"),
        Shell("""kill $broker; wait $broker; sed -i s/node.token\\"/node-1.token\\"/ broker.toml
          echo 'node_refresh_token_file = "/etc/felix/node-1.refresh"' >>broker.toml
          echo 'peer_listen = "127.0.0.1:8099"' >>broker.toml"""),
        START_BROKER,
        Run("cluster backup"),
        Shell("""felixctl backup verify /backup/monday
          if felixctl --tenant operators --controlplane-token-file /etc/felix/node.token \\
            cluster backup /backup/refused 2>refusal; then exit 1; fi
          grep -F backup.create refusal"""),
        Run("revoke principal", {"node:node-1": "node:node-1 --yes"}),
        NotRun(FRAGMENT, "raft_node_id", "postgres://"),
    ],
    "guides/share-groups.md": [RunBy("tests/adapters/kafka/test_share_groups.py", "ShareConsumer", "kafka-configs")],
    "guides/sign-in.md": [
        DEV,
        Run("--out billing.key"),
        Run("idp add", {"acme": "dev", "--audience felixctl": "--audience felix-dev"}),
        BROWSER,
        Run("felixctl login", {"acme": "dev", "--client-id felixctl": "--client-id felix-dev"}),
    ],
    "guides/streams-from-code.md": [RunBy("tests/clients/test_locks_and_catalogue.py", "import felix", "@felix/node")],
    "guides/transactions.md": [
        RunBy("tests/clients/test_guides.py", "stream create", "def deposit", "@felix/node", "felix_client", "def sell"),
    ],
    "guides/webhook-relay.md": [
        DEV,
        Save("endpoints:", "relay.yaml"),
        Shell(f"{ALLOW_PRIVATE} >>relay.yaml"),
        Run("cargo run", {"cargo run --example webhook-relay --": "webhook-relay >relay.log"}),
        Shell("await grep -qs listening relay.log"),
        Run("curl --json", prints=("msg_",)),
    ],
    "guides/whiteboard.md": [DEV, Run("template set")],
    "guides/work-queue.md": [
        RunBy("tests/e2e/tests/workers.rs", "stream create", "cat > charge.sh", "redrive"),
        NotRun("needs systemd", "[Service]"),
        NotRun(FRAGMENT, "felix_client"),
    ],
    "guides/workers.md": [
        RunBy("tests/clients/test_worker_programs.py", "import felix", "@felix/node"),
        NotRun(FRAGMENT, "ActiveJob", "cannot send"),
    ],
    "reference/clients.md": [RunBy("tests/clients/published/test_commits.py", "CommitOp")],
}


@pytest.mark.parametrize("name", sorted({*PAGES, *TASK_PAGES, *GUIDES}))
def test_the_commands_of_a_page_work_as_printed(name):
    assert name in PAGES, "add this page to tests/ci/docs/test_guides.py"
    follow(DOCS / name, PAGES[name])
