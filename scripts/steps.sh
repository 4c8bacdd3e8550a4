# shellcheck shell=bash
# Functions that the other scripts share.
#
# Each step prints a header and its duration. The first failing step stops the script, which prints
# its name last.

cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit
exec </dev/null # No step may wait for input.

# Tools that the machine lacks are installed in the checkout.
TOOLS=$PWD/target/tools
PATH=$PATH:$TOOLS/bin:$TOOLS/cargo-deny/bin:$TOOLS/helm/bin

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

# Installs the Debian packages that a build needs.
install_build_packages() {
    local wanted=()
    command -v cc >/dev/null || wanted+=(build-essential)
    command -v pkg-config >/dev/null || wanted+=(pkg-config)
    install_debian "${wanted[@]}"
}

# Installs the Debian packages that `highwater chaos` preloads into nodes.
install_chaos_packages() {
    local wanted=()
    compgen -G '/usr/lib/*/faketime/libfaketimeMT.so.1' >/dev/null || wanted+=(libfaketime)
    install_debian "${wanted[@]}"
}

# Installs the Debian packages that scripts/test-system needs.
install_test_packages() {
    install_chaos_packages
    local wanted=()
    command -v strace >/dev/null || wanted+=(strace)
    command -v curl >/dev/null || wanted+=(curl)
    command -v git >/dev/null || wanted+=(git)
    { command -v unshare && command -v setpriv; } >/dev/null || wanted+=(util-linux)
    command -v mount >/dev/null || wanted+=(mount)
    command -v ip >/dev/null || wanted+=(iproute2)
    command -v xz >/dev/null || wanted+=(xz-utils)
    command -v script >/dev/null || wanted+=(bsdutils)
    command -v systemd-analyze >/dev/null || wanted+=(systemd)
    command -v shellcheck >/dev/null || wanted+=(shellcheck)
    python3 -c 'import ensurepip' 2>/dev/null || wanted+=(python3 python3-venv)
    # uWSGI forks its workers from C. PyPI has no wheel for it.
    command -v uwsgi_python3 >/dev/null || wanted+=(uwsgi-plugin-python3)
    command -v node >/dev/null || wanted+=(nodejs)
    command -v chromium >/dev/null || wanted+=(chromium)
    # The package tests build, install and read the Debian package.
    command -v dpkg-shlibdeps >/dev/null || wanted+=(dpkg-dev)
    command -v strip >/dev/null || wanted+=(binutils)
    command -v man >/dev/null || wanted+=(man-db)
    [[ -x /bin/kill ]] || wanted+=(procps)
    # The deployment test logs in to its hosts.
    if [[ ! -x /usr/sbin/sshd ]]; then
        wanted+=(openssh-server)
        # The test starts its own sshd in a namespace. This file keeps Debian from starting one here.
        ((EUID != 0)) || install -D -m 644 /dev/null /etc/ssh/sshd_not_to_be_run
    fi
    [[ -x /usr/sbin/nginx ]] || wanted+=(nginx)
    [[ -x /usr/sbin/haproxy ]] || wanted+=(haproxy)
    # Runs the alert rules and the dashboard queries.
    command -v promtool >/dev/null || wanted+=(prometheus)
    # The migration tests start these databases themselves.
    [[ -x /usr/sbin/mariadbd ]] || wanted+=(mariadb-server-core)
    command -v mariadb >/dev/null || wanted+=(mariadb-client-core)
    command -v mariadb-dump >/dev/null || wanted+=(mariadb-client)
    compgen -G '/usr/lib/postgresql/*/bin/initdb' >/dev/null || wanted+=(postgresql)
    command -v redis-server >/dev/null || wanted+=(redis-server)
    # The protocol tests and the documented examples use these clients.
    command -v npm >/dev/null || wanted+=(npm)
    compgen -G '/usr/lib/php/*/pdo_mysql.so' >/dev/null || wanted+=(php-cli php-mysql)
    command -v javac >/dev/null || wanted+=(default-jdk-headless)
    [[ -e /usr/share/java/mariadb-java-client.jar ]] || wanted+=(libmariadb-java)
    [[ -e /usr/share/java/postgresql.jar ]] || wanted+=(libpostgresql-jdbc-java)
    command -v go >/dev/null || wanted+=(golang-go)
    [[ -d /usr/share/php/Predis ]] || wanted+=(php-predis)
    [[ -e /usr/share/java/HikariCP.jar ]] || wanted+=(libhikaricp-java libslf4j-java)
    # The framework tests use these libraries.
    [[ -e /usr/share/java/spring3-jdbc.jar ]] || wanted+=(libspring-jdbc-java)
    [[ -e /usr/share/java/hibernate-core.jar ]] || wanted+=(libhibernate3-java)
    [[ -e /usr/share/java/javassist.jar ]] || wanted+=(libjavassist-java)
    ruby -r active_record -r pg -r mysql2 -e '' 2>/dev/null || wanted+=(ruby ruby-activerecord ruby-pg ruby-mysql2)
    compgen -G '/usr/lib/php/*/redis.so' >/dev/null || wanted+=(php-redis)
    [[ -d /usr/share/gocode/src/github.com/jackc/pgx/v4 ]] || wanted+=(golang-github-jackc-pgx-v4-dev)
    [[ -d /usr/share/gocode/src/gopkg.in/redis.v5 ]] || wanted+=(golang-gopkg-redis.v5-dev)
    install_debian "${wanted[@]}"
}

# install_bench_packages SYSTEM,…: installs the build tools of the benchmark and the systems that it
# measures.
install_bench_packages() {
    local wanted=()
    command -v protoc >/dev/null || wanted+=(protobuf-compiler)
    [[ -d /usr/include/google/protobuf ]] || wanted+=(libprotobuf-dev)
    command -v setpriv >/dev/null || wanted+=(util-linux)
    case ,$1, in *,etcd,*) command -v etcd >/dev/null || wanted+=(etcd-server) ;; esac
    case ,$1, in *,redis,*) command -v redis-server >/dev/null || wanted+=(redis-server) ;; esac
    case ,$1, in *,postgres,*) compgen -G '/usr/lib/postgresql/*/bin/initdb' >/dev/null || wanted+=(postgresql) ;; esac
    case ,$1, in *,mariadb,*) [[ -x /usr/sbin/mariadbd ]] || wanted+=(mariadb-server-core) ;; esac
    local peers=bench/target/peers
    local tsoracle=present
    case ,$1, in
    *,tsoracle,*) PATH=$PATH:$PWD/$peers/bin command -v tsoracle >/dev/null || tsoracle=missing ;;
    esac
    if [[ $tsoracle == missing ]]; then
        compgen -G '/usr/lib/llvm-*/lib/libclang.so*' >/dev/null || wanted+=(libclang-dev clang)
    fi
    install_debian "${wanted[@]}"
    if [[ $tsoracle == missing ]]; then
        cargo install tsoracle --version 2.3.3 --locked --no-default-features --features openraft --root "$peers"
    fi
}

# install_debian PACKAGE…: installs the packages as root. For another user, it prints the command
# and fails.
install_debian() {
    if (($# == 0)); then
        return
    fi
    if ((EUID != 0)) || ! command -v apt-get >/dev/null; then
        echo "missing on this machine: $*; install with: sudo apt-get install $*" >&2
        return 1
    fi
    export DEBIAN_FRONTEND=noninteractive
    apt-get update -q
    apt-get install -y -q --no-install-recommends ca-certificates "$@"
}

# nextest only starts the tests, so it is built without optimization.
install_nextest() {
    cargo nextest --version >/dev/null 2>&1 ||
        CARGO_PROFILE_RELEASE_OPT_LEVEL=0 cargo install cargo-nextest --locked --root "$TOOLS"
}

# Prefers a prebuilt cargo-deny, because building it takes minutes.
install_deny() {
    if cargo deny --version >/dev/null 2>&1; then
        return
    elif command -v micromamba >/dev/null; then
        micromamba create --yes --quiet --prefix "$TOOLS/cargo-deny" --channel conda-forge 'cargo-deny>=0.19'
    else
        CARGO_PROFILE_RELEASE_OPT_LEVEL=0 cargo install cargo-deny --locked --root "$TOOLS"
    fi
}

# Debian has no package for helm.
install_helm() {
    if command -v helm >/dev/null; then
        return
    elif ! command -v micromamba >/dev/null; then
        echo "helm is missing: install it from https://helm.sh, or install micromamba and run this again" >&2
        return 1
    fi
    micromamba create --yes --quiet --prefix "$TOOLS/helm" --channel conda-forge kubernetes-helm
}

# The virtual environment with the Python linters, build tools, and the frameworks and servers that
# tests run the Python client in.
PYTHON_TOOLS=$TOOLS/python
PYTHON_REQUIREMENTS=tests/it/python/requirements.txt

install_python_tools() {
    if ! cmp --silent "$PYTHON_REQUIREMENTS" "$PYTHON_TOOLS/requirements.txt"; then
        python3 -m venv --clear "$PYTHON_TOOLS"
        "$PYTHON_TOOLS/bin/python" -m pip install --quiet --disable-pip-version-check --only-binary :all: \
            --requirement "$PYTHON_REQUIREMENTS"
        cp "$PYTHON_REQUIREMENTS" "$PYTHON_TOOLS/requirements.txt"
    fi
}

# The JavaScript linter, the TypeScript compiler, and the Node.js packages that tests use.
NODE_TOOLS=$TOOLS/node
NODE_PACKAGES=tests/it/protocols/clients/package.json

install_node_tools() {
    if ! cmp --silent "$NODE_PACKAGES" "$NODE_TOOLS/installed.json"; then
        install -D -m 644 -t "$NODE_TOOLS" "$NODE_PACKAGES"
        npm install --prefix "$NODE_TOOLS" --ignore-scripts --no-audit --no-fund --loglevel error
        cp "$NODE_PACKAGES" "$NODE_TOOLS/installed.json"
    fi
}

# node_tool NAME ARGUMENT…: runs a tool from the Node.js packages, or skips it if they are not
# installed.
node_tool() {
    if [[ ! -f $NODE_TOOLS/installed.json ]]; then
        echo "skipped: $1 is not installed; scripts/test-system installs it"
        return
    fi
    "$NODE_TOOLS/node_modules/.bin/$1" "${@:2}"
}

require_compilers() {
    command -v cc >/dev/null || { echo "cc is missing: install a C compiler" >&2 && return 1; }
    command -v cargo >/dev/null ||
        { echo "cargo is missing: install Rust from https://rustup.rs" >&2 && return 1; }
    local component
    for component in fmt clippy; do
        cargo "$component" --version >/dev/null 2>&1 ||
            { echo "cargo $component is missing: rustup component add rustfmt clippy" >&2 && return 1; }
    done
}

# Prints the nextest filterset that selects the system tests.
system_tests() {
    grep -vE '^(#|$)' .config/system-tests.txt | paste -s -d '|'
}

# run_tests FILTERSET [NAME…]: fails if no test matches.
run_tests() {
    # Backtraces would bury the failure messages in a long log.
    RUST_BACKTRACE=${RUST_BACKTRACE:-0} cargo nextest run --locked --profile ci --filterset "$@"
}

check_docs() {
    RUSTDOCFLAGS="-D warnings" cargo doc --locked --no-deps
}

# An application that uses only the client must not build Raft, the store or the HTTP server.
check_client_tree() {
    local tree found count
    tree=$(cargo tree --locked -p highwater --no-default-features --edges normal,build --prefix none --format '{p}')
    if found=$(grep -E '^(openraft|sled|axum) ' <<<"$tree"); then
        printf 'without default features the crate still depends on:\n%s\n' "$found" >&2
        return 1
    fi
    count=$(cut -d' ' -f1,2 <<<"$tree" | sort -u | wc -l)
    if ! grep -q "builds $count crates" docs/rust.md; then
        echo "docs/rust.md must state that the client builds $count crates" >&2
        return 1
    fi
}

# scripts/deny also checks for known vulnerabilities. That list changes daily, so it must not fail
# an unrelated change.
check_licences() {
    if ! cargo deny --version >/dev/null 2>&1; then
        echo "skipped: cargo-deny is not installed; scripts/test-system installs it"
        return
    fi
    cargo deny --locked check bans licenses sources
}

# CI builds neither of these workspaces, so their lock files could go stale unnoticed.
check_lock_files() {
    cargo metadata --locked --format-version 1 --manifest-path bench/Cargo.toml >/dev/null
    cargo metadata --locked --format-version 1 --manifest-path fuzz/Cargo.toml >/dev/null
}

check_shell() {
    if ! command -v shellcheck >/dev/null; then
        echo "skipped: shellcheck is not installed; scripts/test-system installs it"
        return
    fi
    shellcheck --external-sources scripts/* .ci/run cluster/deploy/package/debian/p* tests/it/deployment/boot.sh
}

# Checks the Go, Java, PHP and Ruby programs of the protocol tests.
check_client_programs() {
    local clients=tests/it/protocols/clients file jars problems
    if [[ ! -d /usr/share/gocode/src/github.com/jackc/pgx/v4 || ! -e /usr/share/java/hibernate-core.jar ]]; then
        echo "skipped: the client libraries are not installed; scripts/test-system installs them"
        return
    fi
    for file in "$clients"/*.go; do
        GO111MODULE=off GOPATH=/usr/share/gocode GOCACHE=$TOOLS/go-cache go vet "$file"
    done
    # The manifests of Debian's jars name optional jars, which `path` would report as missing.
    jars=$(paste -s -d : "$clients/jars.txt")
    javac -Xlint:all,-path -Werror -classpath "$jars" -d target/java-clients "$clients"/*.java
    for file in "$clients"/*.php; do
        php -l "$file"
    done
    # These two succeed even if they report a problem.
    problems=$(gofmt -d "$clients" && for file in "$clients"/*.rb; do ruby -wc "$file" 2>&1 >/dev/null; done) || true
    [[ -z $problems ]] || { echo "$problems" >&2 && return 1; }
}

# python_tool NAME ARGUMENT…: runs a tool from the virtual environment, or skips it if that is not
# installed.
python_tool() {
    if [[ ! -f $PYTHON_TOOLS/requirements.txt ]]; then
        echo "skipped: $1 is not installed; scripts/test-system installs it"
        return
    fi
    "$PYTHON_TOOLS/bin/python" -m "$@"
}

# Checks all Python source except tests.
check_python_types() {
    local sources
    mapfile -t sources < <(find . \( -name target -o -name tests -o -name '.?*' \) -prune -o -name '*.py' ! -name 'test_*' -print)
    python_tool mypy --strict --cache-dir target/mypy "${sources[@]}"
}

# check_features FEATURES: runs clippy on the root package with only these features.
check_features() {
    cargo clippy --locked -p highwater --no-default-features --features "$1" -- -D warnings
}

# The checks that need only Rust.
basic_checks() {
    step "format" cargo fmt --all --check
    step "clippy" cargo clippy --locked --all-targets -- -D warnings
}

# The checks beyond formatting and clippy. They write only to the target directory.
further_checks() {
    step "format, benchmark" cargo fmt --manifest-path bench/Cargo.toml --check
    step "lock files" check_lock_files
    step "shell" check_shell
    step "python, lints" python_tool ruff check --no-cache
    step "python, types" check_python_types
    step "javascript, lints" node_tool oxlint --deny-warnings bench/clients clients/node tests/conformance tests/it/protocols tests/it/python
    step "typescript, types" node_tool tsc --strict --noEmit --project clients/node --typeRoots "$NODE_TOOLS/node_modules/@types"
    step "client programs, lints" check_client_programs
    step "features, none" check_features ""
    step "features, testing" check_features testing
    step "features, server" check_features server
    step "dependencies, client only" check_client_tree
    step "licenses and sources" check_licences
    step "docs" check_docs
}
