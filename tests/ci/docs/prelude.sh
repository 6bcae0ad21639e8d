# Comes before the commands of each page that test_guides.py runs.
# shellcheck shell=bash
set -Eeo pipefail
trap 'echo "failed with status $?: $BASH_COMMAND"' ERR
trap stop_jobs EXIT

stop_jobs() {
  for job in $(jobs -p); do kill "$job" 2>/dev/null || true; done
  wait
}

# await COMMAND...: stands for a reader who waits until a server is ready.
await() { until "$@"; do sleep 0.1; done; }

# await_output TEXT COMMAND...: repeats a command until it prints the text.
await_output() {
  until "${@:2}" >awaited.txt && grep -qF -- "$1" awaited.txt; do sleep 0.1; done
  cat awaited.txt
}

# stop_at TEXT COMMAND...: runs a command that never ends until it prints the text.
stop_at() {
  "${@:2}" >followed.txt &
  until grep -qsF -- "$1" followed.txt; do kill -0 $! && sleep 0.1 || return; done
  kill $!
  wait $! || true
  cat followed.txt
  rm followed.txt
}

# await_ready URL: waits for the server that was started last.
await_ready() { until curl -fs "$1"; do kill -0 $! && sleep 0.1 || return; done; }
