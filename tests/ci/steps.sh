# Lists the steps of tests/run.
#
# Steps of one lane run in order; run_steps in runner.sh says when each lane runs. TOOLS names functions in tools.sh.
# A new Python test needs no step: pytest finds it.
# shellcheck shell=bash

bin=${FELIX_PROGRAMS:?}
python_tools='programs python faketime promtool helm kafka go_suites librdkafka_suite cluster hosts guides bindings typescript identity chromium docker'

#    NAME             SUITE      LANE   MIN TOOLS and COMMAND
step format           quick      first    5 rustfmt with_pinned_rust cargo fmt --all --check
step tidy             quick      first    5 programs "$bin/xtask" tidy
# Rewrites the compiled files that other steps read.
step typescript-build full       first   10 typescript typescript_is_compiled

step rust             quick      second  40 'programs postgresql pgbouncer nextest' rust_tests
step over-tcp         full       second  10 'programs nextest' rust_tests_over_tcp \
  'test(/^(certificates|drain|reconnect|slow_reader)::/) | test(failover::a_producer)'

step sim-crashes      full       cpu     30 programs "$bin/felix-sim" campaign --crashes 300
step sim-readings     full       cpu     30 programs "$bin/felix-sim" readings --seeds 50
step sim-ledger       full       cpu     30 programs "$bin/felix-sim" ledger --seeds 35
step sim-hosts        full       cpu     30 programs "$bin/felix-sim" hosts --seeds 30
step sim-cluster      full       cpu     30 programs "$bin/felix-sim" cluster --seeds 200
step sim-transactions full       cpu     30 programs "$bin/felix-sim" transactions --seeds 300
step model            full       cpu     30 'cc spin' tests/sim/model/run

# With an empty cache, these compile for long, and get a small share of the cores beside the Python tests.
step doctests         quick      cpu     30 programs cargo test --workspace --doc --locked --quiet
step clippy           quick      cpu     85 'cc clippy' with_pinned_rust cargo clippy --workspace --all-targets --locked --quiet -- -Dwarnings
step rustdoc          quick      cpu     85 cc with_pinned_rust env RUSTDOC="$PWD/tests/ci/rustdoc" RUSTDOCFLAGS=-Dwarnings \
  cargo doc --workspace --no-deps --document-private-items --locked --quiet --keep-going
step linters          full       cpu     15 'linters go' tests/ci/lint/run
step site             full       cpu     15 'site chromium' bash -c 'tests/ci/site/build && node_tests tests/ci/site'
step licences         full       cpu     10 deny cargo deny --locked --log-level error check licenses bans sources
step compat-rust      full       cpu     85 'cc python semver' with_pinned_rust bash -c 'python_tests 0 cargo compat/test_rust_api.py'
step instructions     full       cpu     85 'cc valgrind' with_pinned_rust tests/bench/counts

step python-quick     quick-only python  30 'programs python faketime promtool' python_tests 2 'quick and not long' .
step python           full       python  80 "$python_tools" python_tests 2 'not long and not cargo' .

step our-package      full       others  35 'programs bindings django faketime' our_package_tests
step typescript       quick      others  10 typescript npm --prefix clients/typescript test
step identity         full       others  20 'programs identity chromium nginx' node_tests tests/adapters/identity
step browsers         full       others  60 'programs identity typescript chromium firefox' node_tests tests/adapters/browser
step kills            full       others  15 programs "$bin/felix-e2e" kills --count 30
step kills-readings   full       others  15 programs "$bin/felix-e2e" kills --readings --count 15

# Optimised for speed, but with debug assertions and overflow checks.
optimised=(--config profile.dev.opt-level=1 --locked --quiet)
step long-crashes       long  first   240 cc cargo run "${optimised[@]}" -p felix-sim -- campaign --crashes 10000
step long-readings      long  first   240 cc cargo run "${optimised[@]}" -p felix-sim -- readings --seeds 5000
step long-ledger        long  first   240 cc cargo run "${optimised[@]}" --config profile.dev.package.validit.debug-assertions=true \
  -p felix-sim -- ledger --seeds 500
step long-sim-hosts     long  first   240 cc cargo run "${optimised[@]}" -p felix-sim -- hosts --seeds 10000
step long-sim-cluster   long  first   240 cc cargo run "${optimised[@]}" -p felix-sim -- cluster --seeds 10000
step long-sim-history   long  first    60 cc cargo run "${optimised[@]}" -p felix-sim -- history --seeds 10000
step long-sim-moves     long  first   240 cc cargo run "${optimised[@]}" -p felix-sim -- moves --seeds 400
step long-sim-transactions long first 120 cc cargo run "${optimised[@]}" -p felix-sim -- transactions --seeds 10000
step long-sim-queues    long  first    60 cc env FELIX_QUEUE_SEEDS=10000 cargo test "${optimised[@]}" -p felix-engine --test engine queue_simulation
step long-write-ahead   long  first   120 cc env FELIX_WRITE_AHEAD_SEEDS=10000 cargo test "${optimised[@]}" -p felix-journal --test journal write_ahead
step long-model         long  first    60 'cc spin' tests/sim/model/run --long
step long-instructions  long  first    60 'cc programs valgrind' with_pinned_rust tests/bench/counts --broker
step long-kills         long  first   240 programs "$bin/felix-e2e" kills --count 1000
step long-kills-readings long first   240 programs "$bin/felix-e2e" kills --readings --count 200
step long-over-tcp      long  first    30 'programs nextest' rust_tests_over_tcp 'not test(/^tcp::/)'
step long-tcp-fuzz      long  first    30 programs env PROPTEST_CASES=200000 cargo test --workspace --test streams damaged_frames
step long-queue         long  first    30 programs "$bin/felix-e2e" queue
step long-delayed       long  first    60 programs "$bin/felix-e2e" delayed
step long-pipeline-sim  long  first    40 programs env FELIX_PIPELINE_SEEDS=200 cargo test --workspace --test pipeline simulator
step long-pipeline-fuzz long  first    60 programs env FELIX_FUZZ_CASES=500000 cargo test --workspace --test pipeline fuzz
step long-kafka-fuzz    long  first    90 cc env FELIX_FUZZ_SECONDS=3600 \
  cargo test "${optimised[@]}" -p felix-kafka --test fuzz_replay drawn -- --nocapture

step long-campaign       long  first   490 'programs cluster kafka identity chromium' long_tests cluster/campaign -k 50-rounds
step long-cluster        long  first   780 'programs cluster kafka identity chromium faketime seaweedfs azurite' long_tests cluster --ignore cluster/campaign
step long-kafka          long  first   270 'programs kafka flink spring spark debezium postgresql' long_tests adapters/kafka --ignore adapters/kafka/suites
step long-kafka-suites   long  first   140 'programs python go_suites librdkafka_suite' long_tests adapters/kafka/suites
step long-pipeline       long  first   150 'programs kafka apicurio' long_tests adapters/pipeline
step long-clients        long  first    90 'programs bindings' long_tests clients
step long-upgrade        long  first   180 'cc programs python hosts faketime' long_tests compat
step long-deploy         long  first  1020 'cc programs python hosts bindings faketime seaweedfs docker packages kubernetes' long_tests deploy \
  --ignore deploy/test_release.py
step long-release        long  first   200 'cc python release' long_tests deploy/test_release.py

# Other tests again, over TCP or while leaders move.
step long-faults-tcp     long  first    70 'programs cluster kafka identity chromium' with FELIX_TRANSPORT=tcp long_tests cluster/campaign -k 4-rounds
step long-clients-tcp    long  first    30 'programs bindings django faketime' with FELIX_TRANSPORT=tcp all_client_tests
step long-client-moves   long  first    30 'programs bindings django faketime' with FELIX_TEST_MOVES=1 all_client_tests
step long-gateway-moves  long  first    30 'programs python' with FELIX_TEST_MOVES=1 python_tests 0 'not long' adapters/gateway
step long-pipeline-moves long  first    20 'programs kafka' with FELIX_TEST_MOVES=1 python_tests 0 'not long' \
  adapters/pipeline/test_cutover.py -k 'not apache'
step long-browser-moves  long  first    60 'programs identity typescript chromium firefox' with FELIX_TEST_MOVES=1 node_tests tests/adapters/browser

# Other tests again, while servers scramble their messages.
step long-scrambled-rust long  first    30 'programs nextest' scrambled scrambled_rust_tests
step long-scrambled-python long first   60 "$python_tools" scrambled python_tests 2 'not long and not cargo' \
  cluster/test_{careless_operator,clocks,damage,health,history,history_advice,losses,retention_hold,single_node}.py \
  deploy/test_{bad_host,blocked_start}.py adapters/{gateway,pipeline} clients --ignore clients/published
step long-scrambled-package long first  25 'programs bindings django faketime' scrambled our_package_tests
step long-scrambled-identity long first 20 'programs identity chromium nginx' scrambled node_tests tests/adapters/identity

# with VARIABLE=VALUE COMMAND...: like env, but the command may be a function.
with() { export "${1?}" && "${@:2}"; }

scrambled() { with SCRAMBLE_FELIX_MESSAGES=1 "$@"; }

scrambled_rust_tests() {
  local left_out
  left_out=$(sed -n 's/^rust \(.*\)/test(=\1)/p' tests/ci/checks-wording.txt | paste -sd '|')
  nextest "(binary(=cli) | binary(=client) | binary(=pipeline)) - ($left_out)"
}

# python_tests PROCESSES_PER_CORE MARKERS PATH...: with 0, runs the tests in one process.
python_tests() {
  local paths status
  mapfile -t paths < <(only "${@:3}")
  (cd tests && ./python -m pytest -n $(($1 * $(nproc))) --dist loadgroup -rfEs -m "$2" "${paths[@]}")
  status=$?
  # pytest exits with 5 if no test matches, as when a changed file holds only long tests.
  [ "$status" -eq 0 ] || { [ "$status" -eq 5 ] && [ -s "$FELIX_ONLY" ]; }
}

long_tests() { python_tests 0 long "$@" -s; }

# Our Python package has the published one's import name, so its tests need a process of their own.
our_package_tests() { tests/clients/with-our-package bash -c 'python_tests 0 "not long" clients/python clients/published'; }

# Its two parts need different packages, so it runs whole even if only some tests failed.
all_client_tests() {
  local FELIX_ONLY=/dev/null
  python_tests 0 'not long' clients --ignore clients/published && our_package_tests
}

# node_tests FOLDER: a failed test runs again with its whole file, because the tests of a file share their servers.
node_tests() {
  local files
  mapfile -t files < <(only "$1"/*.test.mjs | sed -E 's/::.*//; /^tests\//!s#^#tests/#' | sort -u)
  node --import ./tests/ci/times.mjs --test --test-concurrency=1 "${files[@]}"
}

# nextest FILTER: runs the test programs that tool_nextest listed.
nextest() {
  local listed=${FELIX_ONLY%/*} target
  target=$(rustc --print host-tuple | tr a-z- A-Z_)
  # Many tests wait for timers, so more of them run at once than there are cores.
  env "CARGO_TARGET_${target}_RUNNER=$PWD/tests/ci/timed --nextest" \
    cargo nextest run --cargo-metadata "$listed/cargo.json" --binaries-metadata "$listed/binaries.json" \
    --test-threads $(($(nproc) * 2)) -E "$1" 2>&1 |
    # nextest calls the tests outside the filter skipped.
    sed -u '/Summary/s/, [0-9]* skipped//'
  return "${PIPESTATUS[0]}"
}

# Shows the output of passing tests only where one says that it skipped its work.
rust_tests() {
  set -o pipefail
  if command -v cargo-nextest >/dev/null; then
    local status report=target/nextest/default/junit.xml
    rm -f "$report"
    nextest "$(only 'all()' | paste -sd '|')"
    status=$?
    grep -so 'SKIPPED: [^<]*' "$report"
    return "$status"
  fi
  cargo test --workspace --tests --locked --no-fail-fast --quiet -- --show-output |
    awk '/^successes:/ { hide = 1 } /^(failures|test result):/ { hide = 0 } !hide || /^SKIPPED/'
}

# Runs the end-to-end tests that match a filter of nextest, with every client of ours on TCP.
rust_tests_over_tcp() { FELIX_TRANSPORT=tcp nextest "package(=felix-e2e) & ($(only "$1" | paste -sd '|'))"; }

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

export -f with scrambled scrambled_rust_tests python_tests long_tests our_package_tests all_client_tests node_tests
export -f nextest rust_tests rust_tests_over_tcp with_pinned_rust typescript_is_compiled
