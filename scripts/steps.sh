# shellcheck shell=bash
# Runs a script as a series of steps, in the root of the checkout.
#
# Each step prints a header and its duration. The first failing step stops the script, which prints
# its name last. With HIGHWATER_TEST_SKIPS=fail, which CI sets, a skipped step also fails the script.

# shellcheck source=scripts/environment.sh
source "$(dirname "${BASH_SOURCE[0]}")/environment.sh"
exec </dev/null # No step may wait for input.

# The revisions of the releases that support a rolling upgrade to this one, oldest first.
ROLLING_RELEASES=(2144622 98e15a5 dde32bd 58ab82d 9f30376)
# shellcheck disable=SC2034 # Other scripts use it.
LATEST_RELEASE=${ROLLING_RELEASES[-1]}

STEP="starting"
PASSED=()
SKIPPED=()
trap 'code=$?; if ((code != 0)); then printf "\nFAILED: %s (after %d s)\n" "$STEP" "$SECONDS" >&2; fi' EXIT

# step NAME COMMAND…: runs the command under a header.
step() {
    STEP=$1
    shift
    local begun=$SECONDS skipped=${#SKIPPED[@]}
    printf '\n==> %s: %s\n' "$STEP" "$*"
    "$@"
    if ((${#SKIPPED[@]} == skipped)); then
        PASSED+=("$(printf '%-28s %4d s' "$STEP" "$((SECONDS - begun))")")
    fi
}

# skip REASON: records that the current step cannot run. A subshell would lose the record.
skip() {
    echo "skipped: $1"
    SKIPPED+=("$(printf '%-28s %s' "$STEP" "$1")")
}

# Prints the steps that passed and those that were skipped.
summary() {
    printf '\n'
    ((${#PASSED[@]} == 0)) || printf '  passed   %s\n' "${PASSED[@]}"
    if ((${#SKIPPED[@]} == 0)); then
        printf 'All %d steps passed in %d s.\n' "${#PASSED[@]}" "$SECONDS"
        return
    fi
    printf '  SKIPPED  %s\n' "${SKIPPED[@]}"
    printf '%d passed and %d skipped in %d s.\n' "${#PASSED[@]}" "${#SKIPPED[@]}" "$SECONDS"
    if [[ ${HIGHWATER_TEST_SKIPS:-} == fail ]]; then
        STEP="HIGHWATER_TEST_SKIPS=fail allows no skipped step"
        return 1
    fi
}

# has_revision REVISION: fails in a source archive, and in a shallow clone that lacks the revision.
has_revision() {
    git cat-file -e "$1^{commit}" 2>/dev/null
}

# unpack_revision REVISION DIRECTORY: writes the source of a revision from the git history.
unpack_revision() {
    mkdir -p "$2"
    git archive "$1" | tar --extract --directory "$2"
}

# check_features FEATURES: runs clippy on the root package with only these features.
check_features() {
    cargo clippy --locked -p highwater --no-default-features --features "$1" -- -D warnings
}
