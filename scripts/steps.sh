# shellcheck shell=bash
# Runs a script as a series of steps, in the root of the checkout.
#
# Each step prints a header and its duration. The first failing step stops the script, which prints
# its name last.

cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit
exec </dev/null # No step may wait for input.

# The revision of each release, oldest first.
RELEASES=(f39c521 2b3fa1f 8e6bb1a 6b61aee)
# shellcheck disable=SC2034 # Other scripts use it.
LATEST_RELEASE=${RELEASES[-1]}

STEP="starting"
PASSED=()
trap 'code=$?; if ((code != 0)); then printf "\nFAILED: %s (after %d s)\n" "$STEP" "$SECONDS" >&2; fi' EXIT

# step NAME COMMAND…: runs the command under a header.
step() {
    STEP=$1
    shift
    local begun=$SECONDS
    printf '\n==> %s: %s\n' "$STEP" "$*"
    "$@"
    PASSED+=("$(printf '%-28s %4d s' "$STEP" "$((SECONDS - begun))")")
}

# Prints the steps that passed.
summary() {
    printf '\n'
    printf '  passed  %s\n' "${PASSED[@]}"
    printf 'All %d steps passed in %d s.\n' "${#PASSED[@]}" "$SECONDS"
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
