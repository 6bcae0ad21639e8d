# Lists the steps of tests/run.
#
# Steps of one lane run in order. The lane 'first' runs alone, then the others run side by side: 'clients' and 'web'
# mostly wait for servers, and 'cpu' uses the time they leave. 'later' also waits for servers, and begins when 'cpu' ends.
# TOOLS names functions in tools.sh.
# shellcheck shell=bash

bin=${FELIX_PROGRAMS:?}
python=${cache:?}/venv/bin/python
kafka_python=$cache/kafka-venv/bin/python

#    NAME               SUITE LANE    MIN TOOLS and COMMAND
step format             quick first     5 rustfmt with_pinned_rust cargo fmt --all --check
step tidy               quick first     5 programs "$bin/xtask" tidy
step rust               quick first    40 'programs postgresql pgbouncer nextest' rust_tests
step over-tcp           full  first    10 'programs nextest' rust_tests_over_tcp \
  'test(/^(certificates|drain|reconnect|slow_reader)::/) | test(failover::a_producer)'
# Rewrites the compiled files that other steps read.
step typescript-build   full  first    10 typescript typescript_is_compiled

step runner             quick cpu       5 '' tests/ci/runner_test.sh
step doctests           quick cpu      30 programs cargo test --workspace --doc --locked --quiet
step clippy             quick cpu      60 'cc clippy' with_pinned_rust cargo clippy --workspace --all-targets --locked --quiet -- -Dwarnings
step rustdoc            quick cpu      40 cc with_pinned_rust env RUSTDOC="$PWD/tests/ci/rustdoc" RUSTDOCFLAGS=-Dwarnings \
  cargo doc --workspace --no-deps --document-private-items --locked --quiet --keep-going
step dashboards         quick cpu       5 'python promtool' "$python" tests/compose/catalogue.py
step linters            full  cpu      15 'linters go' tests/ci/lint/run
step chart              full  cpu       5 helm python3 tests/operations/chart.py
step licences           full  cpu      10 deny cargo deny --locked --log-level error check licenses bans sources
step compat-rust        full  cpu      40 'cc python semver' with_pinned_rust "$python" tests/compat/rust_api.py
step compat-typescript  full  cpu       5 'python typescript bindings' "$python" tests/compat/typescript_api.py
step compat-python      full  cpu       5 python "$python" tests/compat/python_api.py
step instructions       full  cpu      40 'cc valgrind' with_pinned_rust tests/bench/counts
step sim-crashes        full  cpu      30 programs "$bin/felix-sim" campaign --crashes 300
step sim-readings       full  cpu      30 programs "$bin/felix-sim" readings --seeds 50
step sim-ledger         full  cpu      30 programs "$bin/felix-sim" ledger --seeds 150
step sim-cluster        full  cpu      30 programs "$bin/felix-sim" cluster --seeds 200
step sim-transactions   full  cpu      10 programs "$bin/felix-sim" transactions --seeds 300
step model              full  cpu      15 'cc spin' tests/sim/model/run

step compat-data        quick clients  10 'programs python faketime' "$python" tests/compat/released_data.py "$bin"
step compat-interfaces  quick clients   5 'programs python' "$python" tests/compat/interfaces.py "$bin"
step manual             quick clients   5 programs python3 tests/docs/commands.py "$bin"
step guides             full  clients   5 'programs guides' python3 tests/docs/guides.py "$bin"
step kafka-protocol     quick clients  10 'programs python' "$python" tests/kafka/robot.py "$bin"
step kafka-one-broker   full  clients  10 'programs python' env FELIX_TEST_NODES=1 "$python" tests/kafka/robot.py "$bin"
step kafka-restarts     quick clients  10 'programs python' "$python" tests/kafka/restarts.py "$bin"
step kafka-topics       quick clients  10 'programs python' "$python" tests/kafka/topics.py "$bin"
step kafka-history      quick clients  10 'programs python' "$python" tests/kafka/history.py "$bin"
step kafka-txn-rules    quick clients  10 'programs python' "$python" tests/kafka/transaction_rules.py "$bin"
step kafka-recovery     full  clients  10 'programs kafka' "$kafka_python" tests/kafka/recovery.py "$bin"
step kafka-migration    full  clients  15 'programs kafka' "$kafka_python" tests/kafka/migration.py "$bin"
step kafka-differential full  clients  15 'programs kafka' "$kafka_python" tests/kafka/differential.py "$bin"
step kafka-cluster      full  clients  10 'programs kafka' "$kafka_python" tests/kafka/cluster.py "$bin"
step kafka-access       full  clients  10 'programs kafka' "$kafka_python" tests/kafka/access.py "$bin"
step kafka-clients      full  clients  25 'programs python kafka' "$kafka_python" tests/kafka/matrix.py "$bin"
step kafka-interop      full  clients  10 'programs python kafka' "$python" tests/kafka/interop.py "$bin"
step kafka-tools        full  clients  20 'programs kafka' "$kafka_python" tests/kafka/java_tools.py "$bin"
step kafka-connect      full  clients  10 'programs kafka' "$kafka_python" tests/kafka/connect.py "$bin"
step kafka-segments     full  clients  10 'programs python kafka' "$python" tests/kafka/dump_log_segments.py "$bin"
step pipeline-native    full  later    15 'programs kafka' "$kafka_python" tests/pipeline/native.py "$bin"
step pipeline-hooks     full  later    10 'programs kafka' "$kafka_python" tests/pipeline/destinations.py "$bin"
step pipeline-replay    full  later    10 'programs kafka' "$kafka_python" tests/pipeline/replay.py "$bin"
step pipeline-changes   full  later    10 'programs kafka' "$kafka_python" tests/pipeline/changes.py "$bin"
step pipeline-schemas   full  later    10 'programs kafka' "$kafka_python" tests/pipeline/schemas.py "$bin"
step pipeline-brokers   full  later    20 'programs kafka' "$kafka_python" tests/pipeline/production.py "$bin"
step pipeline-sources   full  later    15 'programs kafka' "$kafka_python" tests/pipeline/sources.py "$bin"
step pipeline-cutover   full  later    10 'programs kafka' "$kafka_python" tests/pipeline/cutover.py "$bin"
step pipeline-txn       full  later    15 'programs kafka' "$kafka_python" tests/pipeline/transactions.py "$bin"
step pipeline-failover  full  later    10 'programs kafka' "$kafka_python" tests/pipeline/failover.py "$bin"
step kills              full  clients  15 programs "$bin/felix-e2e" kills --count 30
step cluster-faults     full  clients  20 'programs cluster identity chromium' "$cache/cluster-venv/bin/python" tests/cluster/faults.py "$bin" --faults 3
step cluster-handover   full  clients  40 'programs cluster' "$cache/cluster-venv/bin/python" tests/cluster/handover.py "$bin"
step cluster-power      full  clients  10 'programs cluster' "$cache/cluster-venv/bin/python" tests/cluster/power.py "$bin"
step bank               full  web      20 'programs cluster' "$cache/cluster-venv/bin/python" tests/cluster/bank.py "$bin" --faults 3
step cluster-recovery   full  web      20 'programs cluster faketime' python3 tests/cluster/recovery.py "$bin"
step system             full  web      30 'programs cluster kafka' "$cache/cluster-venv/bin/python" -m pytest tests/system -m 'not long'
step cluster-growth     full  clients  15 'programs cluster faketime' "$cache/cluster-venv/bin/python" tests/cluster/moves.py "$bin" --only released
step backup             full  clients  20 'programs hosts' python3 tests/operations/backup.py "$bin" three_hosts
step kills-readings     full  clients  15 programs "$bin/felix-e2e" kills --readings --count 15
step first-day          full  clients  25 'programs hosts' python3 tests/operations/first_day.py "$bin"
step connecting         full  clients  45 'programs hosts cluster bindings' "$cache/cluster-venv/bin/python" tests/operations/test_connecting.py "$bin" -m 'not long'
step installation       full  clients  25 'programs hosts' python3 tests/operations/installation.py "$bin"
step console-on-hosts   full  clients  15 'programs hosts' python3 tests/operations/console.py "$bin"
step compose            full  clients  25 'programs python docker' "$python" tests/compose/quickstart.py "$bin"

step python-client      quick later    15 'programs python' "$python" tests/conformance/pypi_client.py "$bin"
step gateway            quick later    15 'programs python' "$python" tests/conformance/gateway.py "$bin"
step gateway-one-broker full  later     5 'programs python' env FELIX_TEST_NODES=1 "$python" tests/conformance/gateway.py "$bin" \
  a_publish_is subscription_ a_watch_begins the_shared
step typescript         quick web      10 typescript npm --prefix clients/typescript test
step bindings           full  later    25 'programs python bindings faketime' "$cache/bindings-venv/bin/python" tests/clients/run.py "$bin"
step identity           full  web      20 'programs identity chromium nginx' node --test --test-concurrency=1 tests/identity/*.test.mjs
step browsers           full  web      30 'programs identity typescript chromium firefox' node --test --test-concurrency=1 tests/browser/*.test.mjs

# Optimised for speed, but with debug assertions and overflow checks.
optimised=(--config profile.dev.opt-level=1 --locked --quiet)
step long-crashes       long  first   240 cc cargo run "${optimised[@]}" -p felix-sim -- campaign --crashes 10000
step long-readings      long  first   240 cc cargo run "${optimised[@]}" -p felix-sim -- readings --seeds 5000
step long-ledger        long  first   240 cc cargo run "${optimised[@]}" -p felix-sim -- ledger --seeds 500
step long-sim-cluster   long  first   240 cc cargo run "${optimised[@]}" -p felix-sim -- cluster --seeds 10000
step long-sim-history   long  first    60 cc cargo run "${optimised[@]}" -p felix-sim -- history --seeds 10000
step long-sim-moves     long  first   240 cc cargo run "${optimised[@]}" -p felix-sim -- moves --seeds 400
step long-sim-transactions long first 120 cc cargo run "${optimised[@]}" -p felix-sim -- transactions --seeds 10000
step long-model         long  first    60 'cc spin' tests/sim/model/run --long
step long-instructions  long  first    60 'cc programs valgrind' with_pinned_rust tests/bench/counts --broker
step long-kills         long  first   240 programs "$bin/felix-e2e" kills --count 1000
step long-kills-readings long first   240 programs "$bin/felix-e2e" kills --readings --count 200
step long-over-tcp      long  first    30 'programs nextest' rust_tests_over_tcp 'not test(/^tcp::/)'
step long-clients-tcp   long  first    30 'programs python bindings faketime' env FELIX_TRANSPORT=tcp "$cache/bindings-venv/bin/python" tests/clients/run.py "$bin"
step long-faults-tcp    long  first    60 'programs cluster identity chromium' env FELIX_TRANSPORT=tcp \
  "$cache/cluster-venv/bin/python" tests/cluster/faults.py "$bin" --faults 20
step long-tcp-fuzz      long  first    30 programs env PROPTEST_CASES=200000 cargo test --workspace --test streams damaged_frames
step long-queue         long  first    30 programs "$bin/felix-e2e" queue
step long-delayed       long  first    60 programs "$bin/felix-e2e" delayed
step long-cluster-faults long first   240 'programs cluster identity chromium' "$cache/cluster-venv/bin/python" tests/cluster/faults.py "$bin" --faults 300
step long-bank          long  first   240 'programs cluster' "$cache/cluster-venv/bin/python" tests/cluster/bank.py "$bin" --faults 300
step long-system        long  first   480 'programs cluster kafka' "$cache/cluster-venv/bin/python" -m pytest tests/system -m long -s
step long-history       long  first   120 'programs cluster seaweedfs' "$cache/cluster-venv/bin/python" tests/cluster/history.py "$bin"
step long-overload      long  first    30 'programs cluster' python3 tests/cluster/overload.py "$bin"
step long-moves         long  first    60 'programs cluster identity chromium faketime' "$cache/cluster-venv/bin/python" tests/cluster/moves.py "$bin"
step long-gateway-moves long  first    30 'programs python' env FELIX_TEST_MOVES=1 "$python" tests/conformance/gateway.py "$bin"
step long-browser-moves long  first    60 'programs identity typescript chromium firefox' env FELIX_TEST_MOVES=1 \
  node --test --test-concurrency=1 tests/browser/*.test.mjs
step long-pipeline-moves long first    20 'programs kafka' env FELIX_TEST_MOVES=1 "$kafka_python" tests/pipeline/cutover.py "$bin"
step long-client-moves  long  first    30 'programs python bindings faketime' env FELIX_TEST_MOVES=1 "$cache/bindings-venv/bin/python" tests/clients/run.py "$bin"
step long-upgrade       long  first    90 'cc programs hosts' python3 tests/compat/upgrade.py "$bin"
step long-connecting    long  first    90 'programs hosts cluster bindings' "$cache/cluster-venv/bin/python" tests/operations/test_connecting.py "$bin" -m long
step long-installation  long  first    30 'programs hosts faketime' python3 tests/operations/installation.py "$bin" long
step long-on-call       long  first    30 'programs hosts' python3 tests/operations/on_call.py "$bin" long
step long-backup-s3     long  first    30 'programs hosts seaweedfs' python3 tests/operations/backup.py "$bin" s3
step long-backup-disaster long first  600 'programs hosts seaweedfs' python3 tests/operations/backup.py "$bin" disaster
step long-packages      long  first    60 'programs hosts docker packages' python3 tests/operations/packages.py "$bin"
step long-kubernetes    long  first    60 'programs hosts kubernetes' python3 tests/operations/kubernetes.py "$bin"
step long-from-source   long  first   120 'cc hosts' python3 tests/operations/from_source.py "$cache/installed"
step long-outage        long  first    70 'programs cluster' python3 tests/cluster/recovery.py "$bin" --only control_plane --outage 3600
step long-bindings      long  first    90 'programs bindings' "$cache/bindings-venv/bin/python" tests/clients/run.py "$bin" --from-source
step long-kafka-compare long  first    30 'programs kafka' "$kafka_python" tests/kafka/differential.py "$bin" --seeds 500
step long-kafka-apps    long  first    40 'programs kafka' "$kafka_python" tests/kafka/applications.py "$bin"
step long-kafka-once    long  first    50 'programs kafka flink spring' "$kafka_python" tests/kafka/exactly_once.py "$bin"
step long-kafka-access  long  first    20 'programs kafka' "$kafka_python" tests/kafka/access_tools.py "$bin"
step long-kafka-late    long  first    20 'programs kafka' "$kafka_python" tests/kafka/late_requests.py "$bin"
step long-pipeline-src  long  first    30 'programs kafka' "$kafka_python" tests/pipeline/sources.py "$bin" --long
step long-pipeline-cut  long  first    20 'programs kafka' "$kafka_python" tests/pipeline/cutover.py "$bin" --apache
step long-pipeline-txn  long  first    30 'programs kafka' "$kafka_python" tests/pipeline/transactions.py "$bin" --long
step long-pipeline-txn-apache long first 20 'programs kafka' "$kafka_python" tests/pipeline/transactions.py "$bin" --apache
step long-pipeline-auth long  first    20 'programs kafka' "$kafka_python" tests/pipeline/logins.py "$bin"
step long-pipeline-registry long first 20 'programs kafka apicurio' "$kafka_python" tests/pipeline/schemas.py "$bin" --real
step long-pipeline-sim  long  first    40 programs env FELIX_PIPELINE_SEEDS=200 cargo test --workspace --test pipeline simulator
step long-pipeline-fuzz long  first    60 programs env FELIX_FUZZ_CASES=500000 cargo test --workspace --test pipeline fuzz
step long-kafka-fuzz    long  first    90 cc env FELIX_FUZZ_SECONDS=3600 \
  cargo test "${optimised[@]}" -p felix-kafka --test fuzz_replay drawn -- --nocapture

# Shows the output of passing tests only where one says that it skipped its work.
rust_tests() {
  set -o pipefail
  if command -v cargo-nextest >/dev/null; then
    local status report=target/nextest/default/junit.xml
    rm -f "$report"
    # Many tests wait for timers, so more of them run at once than there are cores.
    cargo nextest run --workspace --locked --test-threads $(($(nproc) * 2))
    status=$?
    grep -so 'SKIPPED: [^<]*' "$report"
    return "$status"
  fi
  cargo test --workspace --tests --locked --no-fail-fast --quiet -- --show-output |
    awk '/^successes:/ { hide = 1 } /^(failures|test result):/ { hide = 0 } !hide || /^SKIPPED/'
}

# Runs the end-to-end tests that match a filter of nextest, with every client of ours on TCP.
rust_tests_over_tcp() {
  set -o pipefail
  # nextest calls the tests outside the filter skipped, but they have run in the step `rust`.
  FELIX_TRANSPORT=tcp cargo nextest run --workspace --locked --test-threads $(($(nproc) * 2)) -E "package(felix-e2e) & ($1)" 2>&1 |
    sed '/Summary/s/, [0-9]* skipped//'
}

# Formatting, warnings, rustdoc's JSON and instruction counts all change with the compiler.
with_pinned_rust() {
  local pinned
  pinned=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
  [[ $(rustc --version) == *" $pinned."* ]] && exec "$@"
  echo "SKIPPED: this step needs Rust $pinned, and this is $(rustc --version)."
  return 77
}

# The compiled browser code is committed, so that building Felix needs no Node.js.
typescript_is_compiled() {
  local compiled=(clients/typescript/dist clients/typescript/examples/whiteboard/dist gateway/console/dist)
  npm --prefix clients/typescript run build && git diff --exit-code --stat -- "${compiled[@]}" &&
    ! git ls-files --others --exclude-standard -- "${compiled[@]}" | grep .
}

export -f rust_tests rust_tests_over_tcp with_pinned_rust typescript_is_compiled
