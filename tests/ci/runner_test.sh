#!/usr/bin/env bash
# Tests that the runner never reports a broken or skipped step as passed.
cd "$(dirname "$0")" || exit 2
passed=0 failed=0

# expect PROMISE STATUS LAST_LINES STEPS
expect() {
  local output status
  output=$(bash -uc "source runner.sh; tool_absent() { false; }; tool_programs() { false; }; $4
    select_suites quick; install_tools; run_steps; summarize")
  status=$?
  if [ "$status" = "$2" ] && [[ $output == *$'\n'"$3" ]]; then
    passed=$((passed + 1))
  else
    failed=$((failed + 1))
    echo "FAILED  $1: status $status, ${output##*$'\n'}"
  fi
}

expect 'the totals of all lanes add up' 0 '4 passed, 0 failed, 0 skipped' \
  'step a quick first 1 "" true; step b quick web 1 "" echo "3 passed, 0 failed"; step c full web 1 "" false'
expect 'a lane goes on after a failure' 1 '1 passed, 1 failed, 0 skipped' \
  'step a quick web 1 "" false; step b quick web 1 "" true'
expect 'the later lane runs after a failure in the cpu lane' 1 '1 passed, 1 failed, 0 skipped' \
  "step a quick later 1 '' test -e \$results/b.status; step b quick cpu 1 '' false"
expect 'a crash after good totals fails' 1 '3 passed, 1 failed, 0 skipped' \
  'step a quick web 1 "" sh -c "echo 3 passed, 0 failed; exit 3"'
expect 'the output ends with the failure' 1 $'== why a failed\nFAILED it\n\n0 passed, 1 failed, 0 skipped' \
  'step a quick web 1 "" sh -c "seq 100; echo FAILED it; exit 1"'
expect 'a step that hangs fails' 1 '0 passed, 1 failed, 0 skipped' 'step a quick web 0.001 "" sleep 600'
expect 'a missing tool fails' 1 '0 passed, 1 failed, 0 skipped' 'step a quick web 1 absent true'
expect 'the quick run skips for a missing tool' 0 '0 passed, 0 failed, 1 skipped' \
  'missing_tools=skip; step a quick web 1 absent true'
expect 'a broken build fails the quick run' 1 '0 passed, 1 failed, 0 skipped' \
  'missing_tools=skip; step a quick web 1 programs true'
expect 'skips are counted' 0 '0 passed, 0 failed, 2 skipped' \
  'step a quick web 1 "" exit 77; step b quick cpu 1 "" echo "SKIPPED: no engine"'

# Prints the files that a second checkout would compile again.
rebuilt_files() (
  runner=$PWD/runner.sh scratch=$(mktemp -d)
  trap 'rm -rf "$scratch"' EXIT
  cd "$scratch" && mkdir build first second || exit
  echo same | tee first/same second/same first/changed >/dev/null
  echo other | tee second/changed second/added >/dev/null
  echo CARGO_MANIFEST_DIR | tee first/with-path second/with-path >/dev/null
  touch -d 2001-01-01 first/* second/*
  echo "$PWD/first" >build/checkout
  cd second && bash -uc "source '$runner'; take_over_build ../build" && find . -type f -newer ../first/same | sort | xargs
)
if [ "$(rebuilt_files)" = './added ./changed ./with-path' ]; then
  passed=$((passed + 1))
else
  failed=$((failed + 1))
  echo "FAILED  a second checkout compiles only the files that differ: $(rebuilt_files)"
fi

echo "$passed passed, $failed failed"
[ "$failed" -eq 0 ]
