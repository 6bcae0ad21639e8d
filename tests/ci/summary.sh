# Sums up a run: each step, the largest times, the failures, and the totals that the test runners printed.
# shellcheck shell=bash disable=SC2154

# tally LOG: prints how many tests passed, failed and were skipped, by the closing lines of nextest, cargo, pytest and node.
tally() {
  awk '
    function number(word) { return match($0, "[0-9]+ " word) ? substr($0, RSTART, RLENGTH) + 0 : 0 }
    /^ *Summary \[.*tests? run:/ || /^test result:/ || /^[0-9]+ (passed|failed|skipped|errors?).* in [0-9.]+s/ {
      passed += number("passed"); skipped += number("skipped")
      failed += number("failed") + number("timed out") + number("error")
    }
    /^(#|ℹ) pass [0-9]+$/    { passed += $3 }
    /^(#|ℹ) fail [0-9]+$/    { failed += $3 }
    /^(#|ℹ) skipped [0-9]+$/ { skipped += $3 }
    # A Rust test that the machine cannot run passes, and says so.
    /^ *SKIPPED:/            { skipped++ }
    END { print passed + 0, failed + 0, skipped + 0 }' "$1"
}

# Prints the first failures in a log, or its end if it names none.
failures() {
  { grep -a -m 3 -A 25 -E '^(FAILED|ERROR|_+ .* _+$|not ok| +(FAIL|TIMEOUT) \[|✖|error(\[|:))' "$1" || tail -n 15 "$1"; } |
    cut -c 1-200
}

# largest steps|tests COLUMN: prints the ten lines of $FELIX_TIMES that have the most in a column.
largest() {
  awk -F '\t' -v kind="$1" '($5 == "") == (kind == "steps")' "$FELIX_TIMES" | sort -t $'\t' -k "$2,$2rn" |
    awk -F '\t' 'NR <= 10 { printf "%5.0f s %5.0f s CPU  %s  %s\n", $1, $2, $4, $5 }'
}

# Fails if any step failed. The failures are repeated because many CI services show only the end of the output.
summarize() {
  local name status seconds verdict p f s passed=0 failed=0 skipped=0 broken=()
  printf '\n== summary\n'
  for name in "${selected[@]}"; do
    [ -e "$results/$name.log" ] || continue
    read -r status seconds <"$results/$name.status" || status=1 seconds=0
    read -r p f s < <(tally "$results/$name.log")
    passed=$((passed + p)) failed=$((failed + f)) skipped=$((skipped + s))
    if [ "$status" -eq "$SKIP" ]; then
      verdict=skipped
    elif [ "$status" -ne 0 ] || [ "$f" -gt 0 ]; then
      verdict=FAILED broken+=("$name")
    else
      verdict=ok
    fi
    printf '%5d s  %-8s %s\n' "$seconds" "$verdict" "$name"
    sed -n 's/^ *SKIPPED:\{0,1\}/                    skipped:/p' "$results/$name.log" | sort -u
  done
  printf '%5d s  in all\n' "$SECONDS"
  printf '\n== the steps with the most CPU time\n%s\n' "$(largest steps 2)"
  printf '\n== the tests with the most CPU time\n%s\n' "$(largest tests 2)"
  printf '\n== the longest tests\n%s\n' "$(largest tests 1)"
  for name in "${broken[@]}"; do
    printf '\n== why %s failed\n' "$name"
    failures "$results/$name.log"
  done
  list_failures "${broken[@]}" >"$results/failed"
  printf '\ntests: %d passed, %d failed, %d skipped\n' "$passed" "$failed" "$skipped"
  [ "${#broken[@]}" -eq 0 ] && return
  df -P "${TMPDIR:-/tmp}" | awk 'NR == 2 && $4 * 10 < $2 { print "The disk has less than a tenth free, so every test that needs doctor to pass fails." }'
  echo "failed steps: ${broken[*]}"
  return 1
}

# failed_tests STEP
failed_tests() { awk -F '\t' -v step="$1" '$3 && $4 == step && $5 != "" { print $4 "\t" $5 }' "$FELIX_TIMES"; }

# Like list_failures, while some steps have not ended.
failures_so_far() {
  local name
  for name in "${selected[@]}"; do
    if grep -qsvE "^(0|$SKIP) " "$results/$name.status"; then list_failures "$name"; else failed_tests "$name"; fi
  done
}

# list_failures STEP...: prints lines for select_lines. A step runs whole unless its failed tests explain its failure.
list_failures() {
  local name status tests
  for name; do
    read -r status _ <"$results/$name.status"
    tests=$(failed_tests "$name")
    if [ "$status" -ne 124 ] && [ "$(grep -c . <<<"$tests")" -ge "$(tally "$results/$name.log" | cut -d ' ' -f 2)" ]; then
      echo "${tests:-$name}"
    else
      echo "$name"
    fi
  done
}
