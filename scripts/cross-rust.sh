# shellcheck shell=bash
# Functions for other architectures, which scripts/cross-check, scripts/package and scripts/test-arm
# share.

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

# cross_build TARGET: builds target/TARGET/dist/highwater, and links it with Debian's cross compiler.
cross_build() {
    local cpu=${1%%-*}
    cargo build --locked --profile dist --target "$1" --config "target.$1.linker='$cpu-linux-gnu-gcc'" --target-dir target
}
