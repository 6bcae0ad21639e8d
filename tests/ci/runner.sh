# Selects steps, installs their tools, runs them in parallel lanes and adds up the results.
# shellcheck shell=bash

declare -A suite_of lane_of minutes_of tools_of command_of
all_steps=() selected=()
missing_tools=fail
# The exit status of a step that this machine cannot run.
readonly SKIP=77

results=$(mktemp -d) || exit 2
trap 'rm -rf "$results"' EXIT
trap interrupt INT TERM

# step NAME SUITE LANE MINUTES TOOLS COMMAND...: declares a step.
step() {
  all_steps+=("$1")
  suite_of[$1]=$2 lane_of[$1]=$3 minutes_of[$1]=$4 tools_of[$1]=$5
  command_of[$1]=$(printf '%q ' "${@:6}")
}

list_steps() {
  local name
  for name in "${all_steps[@]}"; do printf '%-22s %s\n' "$name" "${suite_of[$name]}"; done
}

select_suites() {
  local name
  for name in "${all_steps[@]}"; do
    if [[ " $* " == *" ${suite_of[$name]} "* ]]; then selected+=("$name"); fi
  done
}

select_names() {
  local name
  for name; do
    if [ -z "${suite_of[$name]:-}" ]; then
      echo "There is no step '$name'. 'tests/run --list' shows the names." >&2
      return 1
    fi
  done
  selected=("$@")
}

# Calls tool_NAME once for each tool of the selected steps. A step that lacks a tool gets its result here.
install_tools() {
  local name tool status began
  local -A outcome
  for name in "${selected[@]}"; do
    for tool in ${tools_of[$name]}; do
      if [ -z "${outcome[$tool]:-}" ]; then
        began=$SECONDS
        "tool_$tool" </dev/null
        outcome[$tool]=$?
        [ $((SECONDS - began)) -lt 2 ] || echo "preparing $tool took $((SECONDS - began)) s"
      fi
      [ "${outcome[$tool]}" -eq 0 ] && continue
      # Our own programs failing to build is never a reason to skip.
      if [ "$missing_tools" = skip ] && [ "$tool" != programs ]; then status=$SKIP; else status=1; fi
      echo "$name needs '$tool', which could not be installed or built." | tee "$results/$name.log"
      echo "$status 0" >"$results/$name.status"
      break
    done
  done
}

# take_over_build DIRECTORY: prepares this checkout to use a build directory that another one used last.
#
# Cargo compares only file times. A file that is the same in both checkouts therefore gets the time of the other's, and
# any other file counts as new. So does one that compiles its checkout's path into a program.
take_over_build() {
  local other file
  other=$(cat "$1/checkout" 2>/dev/null)
  [ "$other" != "$PWD" ] || return 0
  find . \( -name .git -o -name target -o -name node_modules \) -prune -o -type f -print0 |
    while IFS= read -rd '' file; do
      if [ -n "$other" ] && cmp -s "$file" "$other/$file" && ! grep -qF CARGO_MANIFEST_DIR "$file"; then
        touch -cr "$other/$file" "$file"
      else
        touch -c "$file"
      fi
    done
  pwd >"$1/checkout"
}

# The lane 'first' runs alone. The others then run side by side, except that 'later' follows 'cpu'.
run_steps() {
  local lane
  run_lane first &
  wait
  { run_lane cpu; run_lane later; } &
  for lane in $(printf '%s\n' "${lane_of[@]}" | sort -u | grep -vxE 'cpu|later'); do run_lane "$lane" & done
  wait
}

run_lane() {
  local name
  for name in "${selected[@]}"; do
    if [ "${lane_of[$name]}" = "$1" ] && [ ! -e "$results/$name.status" ]; then run_step "$name"; fi
  done
}

run_step() {
  local name=$1 log=$results/$1.log began=$SECONDS niceness=0 live='' pid status
  if [ "${#selected[@]}" -eq 1 ] || [ "${lane_of[$name]}" = first ]; then
    live=yes
  elif [ "${lane_of[$name]}" = cpu ]; then
    niceness=10
  fi
  echo "== $name: started"
  : >"$log"
  nice -n "$niceness" timeout --kill-after=20s "${minutes_of[$name]}m" bash -c "${command_of[$name]}" </dev/null >>"$log" 2>&1 &
  pid=$!
  echo "$pid" >"$results/$name.pid"
  [ -z "$live" ] || tail -n +1 -s 0.1 -f --pid "$pid" "$log"
  wait "$pid"
  status=$?
  rm "$results/$name.pid"
  echo "$status $((SECONDS - began))" >"$results/$name.status"
  {
    flock 9
    [ -n "$live" ] || { printf '\n== %s\n' "$name" && cat "$log"; }
    [ "$status" -ne 124 ] || echo "$name: stopped after ${minutes_of[$name]} minutes"
  } 9>"$results/output.lock"
}

# `timeout` puts each step in its own process group, which Ctrl-C does not reach.
interrupt() {
  { jobs -p && cat "$results"/*.pid; } 2>/dev/null | xargs -r kill 2>/dev/null
  exit 130
}

# tally LOG STATUS: prints how many tests passed, failed and were skipped. A step that prints no totals is one test.
tally() {
  awk -v status="$2" -v skip="$SKIP" '
    function number(word) { return match($0, "[0-9]+ " word) ? substr($0, RSTART, RLENGTH) + 0 : 0 }
    /^ *Summary \[.*tests? run:/ || /^test result:/ || /^[0-9]+ passed, [0-9]+ failed(, [0-9]+ skipped)?$/ {
      passed += number("passed"); failed += number("failed") + number("timed out"); skipped += number("skipped")
    }
    /^(#|ℹ) pass [0-9]+$/    { passed += $3 }
    /^(#|ℹ) fail [0-9]+$/    { failed += $3 }
    /^(#|ℹ) skipped [0-9]+$/ { skipped += $3 }
    /^ *SKIPPED/             { skipped++ }
    END {
      if (status == skip) { if (!skipped) skipped = 1 }
      else if (status != 0) { if (!failed) failed = 1 }
      else if (!passed && !skipped) passed = 1
      print passed + 0, failed + 0, skipped + 0
    }' "$1"
}

# Prints the first failures in a log, or its end if it names none.
failures() {
  { grep -a -m 2 -A 14 -E '^(FAILED|not ok| +(FAIL|TIMEOUT) \[|✖|error(\[|:))' "$1" || tail -n 15 "$1"; } | cut -c 1-200
}

# Prints each step's time, the failures and the totals. Fails if any step failed.
# The failures are repeated because many CI services show only the end of the output.
summarize() {
  local name status seconds verdict p f s passed=0 failed=0 skipped=0 broken=()
  printf '\n== summary\n'
  for name in "${selected[@]}"; do
    [ -e "$results/$name.log" ] || continue
    read -r status seconds <"$results/$name.status" || status=1 seconds=0
    read -r p f s < <(tally "$results/$name.log" "$status")
    passed=$((passed + p)) failed=$((failed + f)) skipped=$((skipped + s))
    if [ "$f" -gt 0 ]; then verdict=FAILED; elif [ "$p" -eq 0 ]; then verdict=skipped; else verdict=ok; fi
    [ "$f" -eq 0 ] || broken+=("$name")
    printf '%5d s  %-8s %s\n' "$seconds" "$verdict" "$name"
    sed -n 's/^ *SKIPPED:\{0,1\}/                    skipped:/p' "$results/$name.log" | sort -u
  done
  printf '%5d s  in all\n' "$SECONDS"
  for name in "${broken[@]}"; do
    printf '\n== why %s failed\n' "$name"
    failures "$results/$name.log"
  done
  printf '\n%d passed, %d failed, %d skipped\n' "$passed" "$failed" "$skipped"
  [ "$failed" -eq 0 ]
}
