# Selects steps, installs their tools, and runs them in parallel lanes.
# shellcheck shell=bash

declare -A suite_of lane_of minutes_of tools_of command_of
all_steps=() selected=()
missing_tools=fail
# The exit status of a step that this machine cannot run.
readonly SKIP=77

results=$(mktemp -d) || exit 2
trap 'rm -rf "$results"' EXIT
trap interrupt INT TERM
timed=$(realpath "$(dirname "${BASH_SOURCE[0]}")/timed")
# shellcheck source=tests/ci/timed
source "$timed"
export FELIX_TIMES=$results/times.tsv
: >"$FELIX_TIMES"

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
    [[ " ${selected[*]} " == *" $name "* ]] || selected+=("$name")
  done
}

# Selects from lines on standard input: a step, and after a tab one of its tests if it need not run them all.
select_lines() {
  local name test
  local -A wanted whole
  while IFS=$'\t' read -r name test; do
    wanted[$name]=yes
    if [ -n "$test" ]; then echo "$test" >>"$results/$name.only"; else whole[$name]=yes; fi
  done
  for name in "${all_steps[@]}"; do
    [ -z "${wanted[$name]:-}" ] || selected+=("$name")
    [ -z "${whole[$name]:-}" ] || rm -f "$results/$name.only"
  done
}

# only DEFAULT...: prints the tests that a step is to run, one a line.
only() { if [ -s "$FELIX_ONLY" ]; then cat "$FELIX_ONLY"; else printf '%s\n' "$@"; fi; }
export -f only

# Calls tool_NAME once for each tool of the selected steps. A step that lacks a tool gets its result here.
install_tools() {
  local name tool status
  local -A outcome
  for name in "${selected[@]}"; do
    for tool in ${tools_of[$name]}; do
      if [ -z "${outcome[$tool]:-}" ]; then
        start_timing
        "tool_$tool" </dev/null
        outcome[$tool]=$?
        record_timing 0 "preparing $tool" ''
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

# The lane 'first' runs alone. Then 'cpu' starts, which never waits for a server. Beside it, 'second' runs before all
# remaining lanes, which run side by side.
run_steps() {
  local lane
  run_lane first &
  wait
  run_lane cpu &
  run_lane second &
  wait $!
  for lane in $(printf '%s\n' "${lane_of[@]}" | sort -u | grep -vxE 'first|second|cpu'); do run_lane "$lane" & done
  wait
}

run_lane() {
  local name
  for name in "${selected[@]}"; do
    if [ "${lane_of[$name]}" = "$1" ] && [ ! -e "$results/$name.status" ]; then run_step "$name"; fi
  done
}

run_step() {
  local name=$1 log=$results/$1.log began=$SECONDS live='' pid status
  if [ "${#selected[@]}" -eq 1 ] || [ "${lane_of[$name]}" = first ]; then live=yes; fi
  echo "== $name: started"
  : >"$log"
  FELIX_STEP=$name FELIX_ONLY=$results/$name.only timeout --kill-after=20s "${minutes_of[$name]}m" \
    "$timed" '' bash -c "${command_of[$name]}" </dev/null >>"$log" 2>&1 &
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

# keep_results DIRECTORY: replaces an earlier run's results, but keeps its failures that this run did not repeat.
keep_results() {
  local name test
  [ ! -e "$1/failed" ] || while IFS=$'\t' read -r name test; do
    [ -z "${suite_of[$name]:-}" ] || has_run "$name" "$test" || echo "$name${test:+$'\t'$test}"
  done <"$1/failed" >>"$results/failed"
  sort -uo "$results/failed" "$results/failed"
  rm -rf "$1" && cp -r "$results" "$1"
}

# has_run STEP TEST
has_run() {
  grep -qsv "^$SKIP " "$results/$1.status" || return
  [ ! -s "$results/$1.only" ] || grep -qxF -- "$2" "$results/$1.only"
}

# `timeout` puts each step in its own process group, which Ctrl-C does not reach.
interrupt() {
  # Before the signal, which makes running tests fail.
  if [ -n "${last_run:-}" ] && compgen -G "$results/*.log" >/dev/null; then
    failures_so_far >"$results/failed"
    keep_results "$last_run"
  fi
  { jobs -p && cat "$results"/*.pid; } 2>/dev/null | xargs -r kill 2>/dev/null
  exit 130
}
