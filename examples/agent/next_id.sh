# shellcheck shell=sh
# Source this file to take ids from a Highwater agent.

# Usage: next_id SEQUENCE [COUNT]
# Prints one id per line. On failure, prints the error and returns a nonzero status.
next_id() {
    curl -sS --fail-with-body --max-time 10 -X POST -H 'Accept: text/plain' \
        "http://127.0.0.1:7300/v1/sequences/$1/next?count=${2:-1}"
}
