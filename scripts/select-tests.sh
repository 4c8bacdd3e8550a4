# shellcheck shell=bash
# Selects the tests of each tier and runs them with nextest. Source it after scripts/steps.sh.

# The targets with `test = false`, by the script that runs them.
FAULT_TARGETS='binary(=powercut) | binary(=buffer_model) | binary(=windows_model)'
SYSTEM_TARGETS='binary(=system)'
# The Cargo options that select the targets of all tests, whether or not `cargo test` runs them.
ALL_TESTS=(--lib --test '*')

# Builds all tests and the examples that they run, and sets these nextest filtersets:
# FAULT_TESTS, SYSTEM_TESTS and RELEASE_TESTS. An ignored test belongs to the script that its reason
# names, and any other test to the script of its target.
# shellcheck disable=SC2034 # Other scripts use the filtersets.
build_tests() {
    local names report ignored
    cargo test --locked --no-run
    cargo test --locked --no-run "${ALL_TESTS[@]}"
    # A list omits the reasons. The harness prints them only when it skips the tests in a run.
    mapfile -t names < <(cargo test --locked --quiet "${ALL_TESTS[@]}" -- --list --ignored | sed -n 's/: test$//p')
    report=$(cargo test --locked --quiet "${ALL_TESTS[@]}" -- --format pretty --color never --exact "${names[@]:?}")
    ignored=$(ignored_for 'scripts/.*' <<<"$report")
    FAULT_TESTS="((($FAULT_TARGETS) - $ignored) | $(ignored_for scripts/test-faults <<<"$report"))"
    SYSTEM_TESTS="((($SYSTEM_TARGETS) - $ignored) | $(ignored_for scripts/test-system <<<"$report"))"
    RELEASE_TESTS=$(ignored_for scripts/test-release <<<"$report")
}

# ignored_for SCRIPT: reads the report of a test run, and prints a filterset of the ignored tests
# whose reason names the script.
ignored_for() {
    echo "test(/^($(sed -n "s|^test \([^ ]*\) .*ignored, .*: run $1\$|\1|p" | paste -s -d '|'))\$/)"
}

# print_times REPORT: prints the modules and the tests of a JUnit report that took longest.
print_times() {
    local times
    times=$(sed -n 's/.*<testcase name="\([^"]*\)" classname="\([^"]*\)".* time="\([^"]*\)".*/\3 \2 \1/p' "$1")
    printf '\nSlowest modules:\n'
    awk '{ sub(/(::)?[^:]*$/, "", $3); sum[$2 " " $3] += $1 } END { for (name in sum) print sum[name], name }' \
        <<<"$times" | print_slowest
    printf '\nSlowest tests:\n'
    print_slowest <<<"$times"
}

# Prints the 20 input lines that start with the most seconds.
print_slowest() {
    LC_ALL=C sort -rn | LC_ALL=C awk 'NR <= 20 { printf "%7.1f s  %s %s\n", $1, $2, $3 }'
}

# run_tests FILTERSET [NEXTEST-ARGUMENT…]: runs the matching tests, even if they are ignored. Fails if
# no test matches.
run_tests() {
    local report=target/nextest/ci/junit.xml code=0
    rm -f "$report"
    # Backtraces would bury the failure messages in a long log.
    RUST_BACKTRACE=${RUST_BACKTRACE:-0} cargo nextest run --locked --profile ci --run-ignored all \
        --filterset "$@" || code=$?
    if [[ -f $report ]] && ((code == 0)); then
        print_times "$report"
    fi
    return "$code"
}

# run_waiting_tests FILTERSET: runs tests that mostly wait for timers or other programs, so it runs
# one more at a time than the machine has cores.
run_waiting_tests() {
    run_tests "$1" "${ALL_TESTS[@]}" --test-threads "$(($(nproc) + 1))"
}
