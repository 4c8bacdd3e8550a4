# shellcheck shell=bash
# Lets a second build reuse the work of the test build. Source it after scripts/environment.sh.

# copy_dependencies DIRECTORY: creates a target directory with the compiled dependencies, unless it
# exists. Cargo identifies a published crate by its version, features and profile, so it rebuilds any
# that differ. It identifies a local crate by its relative path and could take one revision's build
# for another's, so the copy has no Highwater crate.
copy_dependencies() {
    if [[ -d $1 || ! -d $TARGET_DIR/debug ]]; then
        return
    fi
    mkdir -p "$1/debug"
    (cd "$TARGET_DIR/debug" && shopt -s nullglob &&
        tar --create --format posix --exclude '*highwater*' .fingerprint build deps/lib* deps/*.d) |
        tar --extract --directory "$1/debug"
}
