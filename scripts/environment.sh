# shellcheck shell=bash
# Changes to the root of the checkout, and makes a script independent of the caller's environment.

# Cargo resolves a relative path against the current directory, which is about to change.
if [[ -n ${CARGO_TARGET_DIR:-} ]]; then
    CARGO_TARGET_DIR=$(realpath --canonicalize-missing -- "$CARGO_TARGET_DIR")
fi
cd -P "$(dirname "${BASH_SOURCE[0]}")/.." || exit
# shellcheck disable=SC2034 # Other scripts use it.
TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/target}

# The caller's settings could reconfigure a node, or point a command at a real cluster. The script
# can still read them, but the programs that it starts cannot.
for variable in "${!HIGHWATER_@}"; do
    [[ $variable == HIGHWATER_TEST_* ]] || export -n "${variable?}"
done

# Downloads may need the caller's proxy, but it cannot reach the servers that a script starts.
no_proxy=${no_proxy:-${NO_PROXY:-}}
[[ $no_proxy == '*' ]] || no_proxy=${no_proxy:+$no_proxy,}localhost,127.0.0.1,::1
export no_proxy NO_PROXY=$no_proxy
