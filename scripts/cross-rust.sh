# shellcheck shell=bash
# Installs the Rust toolchains of scripts/cross-check and scripts/test-arm.

# install_cross_rust DIRECTORY VERSION TARGET…: installs the targets' standard libraries from
# conda-forge. They work only with the compiler of the same release, so it installs that too.
install_cross_rust() {
    local target missing='' packages=("rust=$2")
    for target in "$(uname -m)-unknown-linux-gnu" "${@:3}"; do
        packages+=("rust-std-$target=$2")
        [[ -d $1/lib/rustlib/$target ]] || missing=yes
    done
    if [[ -x $1/bin/cargo && -z $missing ]]; then
        return
    fi
    command -v micromamba >/dev/null ||
        { echo "micromamba is missing: install it from https://mamba.readthedocs.io" >&2 && return 1; }
    # --no-deps leaves out conda's C compiler. Build scripts link with the machine's own.
    micromamba create --yes --quiet --no-deps --prefix "$1" --channel conda-forge "${packages[@]}"
}
