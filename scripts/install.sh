# shellcheck shell=bash
# Finds and installs the packages and tools that the scripts need. Source it after scripts/steps.sh.

# Tests and benchmarks run servers as other users, who must be able to read the tools and the binaries.
((EUID != 0)) || umask 022

# Tools that the machine lacks are installed in the checkout. The tests expect them there, even with
# CARGO_TARGET_DIR.
TOOLS=$PWD/target/tools
PATH=$PATH:$TOOLS/bin:$TOOLS/cargo-nextest/bin:$TOOLS/cargo-deny/bin:$TOOLS/cargo-fuzz/bin
PATH=$PATH:$TOOLS/kubernetes/bin:$TOOLS/coredns/bin:$TOOLS/compose/bin:$TOOLS/docker/usr/bin:$TOOLS/docker/usr/sbin

# A directory that download_system_tools fills, and from which the installation takes what it finds.
DOWNLOADS=${HIGHWATER_TEST_DOWNLOADS:-}

# Installs the Debian packages that a build needs.
install_build_packages() {
    local wanted=()
    command -v cc >/dev/null || wanted+=(build-essential)
    command -v pkg-config >/dev/null || wanted+=(pkg-config)
    install_debian "${wanted[@]}"
}

has_libfaketime() {
    compgen -G '/usr/lib/*/faketime/libfaketimeMT.so.1' >/dev/null
}

# Installs the Debian package that `highwater chaos` preloads into nodes.
install_chaos_packages() {
    has_libfaketime || install_debian libfaketime
}

# with_test_packages COMMAND: passes the command the missing Debian packages that scripts/test-system
# and scripts/check need.
with_test_packages() {
    local wanted=()
    has_libfaketime || wanted+=(libfaketime)
    command -v strace >/dev/null || wanted+=(strace)
    command -v openssl >/dev/null || wanted+=(openssl)
    command -v curl >/dev/null || wanted+=(curl)
    command -v git >/dev/null || wanted+=(git)
    { command -v unshare && command -v setpriv; } >/dev/null || wanted+=(util-linux)
    command -v mount >/dev/null || wanted+=(mount)
    command -v ip >/dev/null || wanted+=(iproute2)
    [[ -x /usr/sbin/nft ]] || wanted+=(nftables)
    command -v xz >/dev/null || wanted+=(xz-utils)
    command -v script >/dev/null || wanted+=(bsdutils)
    command -v systemd-analyze >/dev/null || wanted+=(systemd)
    command -v shellcheck >/dev/null || wanted+=(shellcheck)
    python3 -c 'import ensurepip' 2>/dev/null || wanted+=(python3 python3-venv)
    # uWSGI forks its workers from C. PyPI has no wheel for it.
    command -v uwsgi_python3 >/dev/null || wanted+=(uwsgi-plugin-python3)
    command -v node >/dev/null || wanted+=(nodejs)
    # The runbook tests build and install the Debian package.
    command -v dpkg-shlibdeps >/dev/null || wanted+=(dpkg-dev)
    command -v strip >/dev/null || wanted+=(binutils)
    [[ -x /bin/kill ]] || wanted+=(procps)
    # They also log in to their hosts.
    [[ -x /usr/sbin/sshd ]] || wanted+=(openssh-server)
    # The migration tests start these databases themselves.
    [[ -x /usr/sbin/mariadbd ]] || wanted+=(mariadb-server-core)
    command -v mariadb >/dev/null || wanted+=(mariadb-client-core)
    command -v mariadb-dump >/dev/null || wanted+=(mariadb-client)
    compgen -G '/usr/lib/postgresql/*/bin/initdb' >/dev/null || wanted+=(postgresql)
    [[ -x /usr/sbin/pgbouncer ]] || wanted+=(pgbouncer)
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
    # scripts/check compiles the programs of the framework tests against these libraries.
    [[ -e /usr/share/java/spring3-jdbc.jar ]] || wanted+=(libspring-jdbc-java)
    [[ -e /usr/share/java/hibernate-core.jar ]] || wanted+=(libhibernate3-java)
    [[ -e /usr/share/java/javassist.jar ]] || wanted+=(libjavassist-java)
    ruby -r active_record -r pg -r mysql2 -e '' 2>/dev/null || wanted+=(ruby ruby-activerecord ruby-pg ruby-mysql2)
    compgen -G '/usr/lib/php/*/redis.so' >/dev/null || wanted+=(php-redis)
    [[ -d /usr/share/gocode/src/github.com/jackc/pgx/v4 ]] || wanted+=(golang-github-jackc-pgx-v4-dev)
    [[ -d /usr/share/gocode/src/gopkg.in/redis.v5 ]] || wanted+=(golang-gopkg-redis.v5-dev)
    # The tests of the Java client build it offline, and run it in Spring.
    command -v mvn >/dev/null || wanted+=(maven)
    [[ -d /usr/share/maven-repo/org/junit/jupiter ]] || wanted+=(junit5)
    local plugin
    for plugin in compiler resources jar install; do
        [[ -d /usr/share/maven-repo/org/apache/maven/plugins/maven-$plugin-plugin ]] || wanted+=("libmaven-$plugin-plugin-java")
    done
    [[ -d /usr/share/maven-repo/org/apache/maven/plugins/maven-surefire-plugin ]] || wanted+=(libsurefire-java)
    [[ -e /usr/share/java/spring3-context.jar ]] || wanted+=(libspring-context-java)
    # scripts/check vets the benchmark's Go caller.
    [[ -d /usr/share/gocode/src/github.com/gomodule/redigo ]] || wanted+=(golang-github-gomodule-redigo-dev)
    command -v pypy3 >/dev/null || wanted+=(pypy3)
    "$1" "${wanted[@]}"
}

install_test_packages() {
    if [[ ! -x /usr/sbin/sshd ]] && ((EUID == 0)); then
        # Each host of a test has its own sshd in a namespace. This file keeps Debian from starting
        # one here.
        install -D -m 644 /dev/null /etc/ssh/sshd_not_to_be_run
    fi
    with_test_packages install_debian
}

# Installs the Debian packages that only the tests of scripts/test-release need.
install_release_packages() {
    local wanted=()
    command -v chromium >/dev/null || wanted+=(chromium)
    command -v man >/dev/null || wanted+=(man-db)
    # The container test builds an image with Podman, and runs it with Docker.
    command -v podman >/dev/null || wanted+=(podman netavark)
    command -v runc >/dev/null || wanted+=(runc)
    command -v jq >/dev/null || wanted+=(jq)
    command -v mmdebstrap >/dev/null || wanted+=(mmdebstrap)
    [[ -x /usr/sbin/iptables ]] || wanted+=(iptables)
    [[ -x /usr/sbin/logrotate ]] || wanted+=(logrotate)
    [[ -x /usr/sbin/nginx ]] || wanted+=(nginx)
    [[ -x /usr/sbin/haproxy ]] || wanted+=(haproxy)
    # Runs the alert rules and the dashboard queries.
    command -v promtool >/dev/null || wanted+=(prometheus)
    ruby -r activerecord-import -e '' 2>/dev/null || wanted+=(ruby-activerecord-import)
    # These frameworks name their sequences, so they run on shards with native sequences.
    compgen -G '/usr/lib/php/*/pdo_pgsql.so' >/dev/null || wanted+=(php-pgsql)
    [[ -d /usr/share/php/Doctrine/ORM ]] || wanted+=(php-doctrine-orm)
    [[ -d /usr/share/php/Symfony/Component/Cache ]] || wanted+=(php-symfony-cache)
    [[ -e /usr/share/java/eclipselink.jar ]] || wanted+=(libeclipselink-java)
    [[ -e /usr/share/java/asm-all.jar ]] || wanted+=(libasm-java)
    install_debian "${wanted[@]}"
}

# Installs everything that scripts/test-system and scripts/check need.
install_system_tools() {
    step "build packages" install_build_packages
    step "test packages" install_test_packages
    step "compilers" require_compilers
    step "nextest" install_nextest
    step "python tools" install_python_tools
    step "node tools" install_node_tools
    step "cargo-deny" install_deny
}

# Downloads the packages of install_system_tools to $DOWNLOADS. It installs none, and writes nothing
# to the checkout. A part gets its final name only when it is complete.
download_system_tools() {
    : "${DOWNLOADS:?set HIGHWATER_TEST_DOWNLOADS to an empty directory}"
    step "test packages" with_test_packages download_debian
    step "python tools" download_python_tools
    step "node tools" download_node_tools
}

# Installs what the tests of scripts/test-release need in addition.
install_release_tools() {
    step "rclone" install_rclone
    step "newest PostgreSQL" install_newest_postgres
    step "MySQL" install_mysql
    step "release packages" install_release_packages
    step "kubernetes" install_kubernetes
    step "containers" install_container_tools
}

# with_gopath COMMAND…: runs a Go command that imports both Debian's libraries and the Go client.
with_gopath() {
    mkdir -p "$TOOLS/gopath/src/highwater.invalid"
    ln -sfn "$PWD/clients/go" "$TOOLS/gopath/src/highwater.invalid/highwater"
    GO111MODULE=off GOPATH=$TOOLS/gopath:/usr/share/gocode GOCACHE=$TOOLS/go-cache "$@"
}

# install_bench_packages SYSTEM,…: installs the build tools of the benchmark and the systems that it
# measures.
install_bench_packages() {
    local wanted=()
    command -v protoc >/dev/null || wanted+=(protobuf-compiler)
    [[ -d /usr/include/google/protobuf ]] || wanted+=(libprotobuf-dev)
    command -v setpriv >/dev/null || wanted+=(util-linux)
    case ,$1, in *,etcd,*) command -v mmdebstrap >/dev/null || wanted+=(mmdebstrap) ;; esac
    case ,$1, in *,postgres,*) compgen -G '/usr/lib/postgresql/*/bin/initdb' >/dev/null || wanted+=(postgresql) ;; esac
    case ,$1, in *,mariadb,*) [[ -x /usr/sbin/mariadbd ]] || wanted+=(mariadb-server-core) ;; esac
    local peers=bench/target/peers
    # Debian 12 has Redis 7.0, which lacks WAITAOF.
    if [[ ,$1, == *,redis,* && ! -x $peers/bin/redis-server ]]; then
        if ! command -v micromamba >/dev/null; then
            echo "Redis 7.2 or newer is missing: link it as $peers/bin/redis-server, or install micromamba" >&2
            return 1
        fi
        micromamba create --yes --quiet --prefix "$PWD/$peers/redis" --channel conda-forge redis-server=8.8
        mkdir -p "$peers/bin"
        ln -sf ../redis/bin/redis-server "$peers/bin"
    fi
    local tsoracle=present
    case ,$1, in
    *,tsoracle,*) command -v tsoracle >/dev/null || tsoracle=missing ;;
    esac
    if [[ $tsoracle == missing ]]; then
        compgen -G '/usr/lib/llvm-*/lib/libclang.so*' >/dev/null || wanted+=(libclang-dev clang)
    fi
    install_debian "${wanted[@]}"
    if [[ $tsoracle == missing ]]; then
        install_tsoracle "$PWD/$peers"
    fi
    if [[ ,$1, == *,etcd,* && ! -x $peers/bin/etcd ]]; then
        install_etcd "$PWD/$peers"
    fi
}

# install_etcd DIRECTORY: unpacks etcd 3.5 from Debian 13, whose binary also runs on Debian 12.
# Debian 12 and conda-forge have only 3.4.
install_etcd() {
    mkdir -p "$1/bin"
    mmdebstrap --variant=extract --include=etcd-server --format=tar trixie - |
        tar --extract --directory "$1" --strip-components 2 ./usr/bin/etcd
}

# install_tsoracle DIRECTORY: builds tsoracle. With micromamba it links a prebuilt RocksDB, because
# compiling that takes half an hour.
install_tsoracle() (
    if command -v micromamba >/dev/null; then
        micromamba create --yes --quiet --prefix "$1/rocksdb" --channel conda-forge 'rocksdb=10.9.1=*default'
        export ROCKSDB_LIB_DIR=$1/rocksdb/lib
        export CARGO_ENCODED_RUSTFLAGS=-Clink-arg=-Wl,-rpath,$ROCKSDB_LIB_DIR
    fi
    cargo install tsoracle --version 2.3.3 --locked --no-default-features --features openraft --root "$1"
)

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
    echo "This script now installs these Debian packages on this machine, as root: $*"
    echo "Debian starts any servers among them."
    export DEBIAN_FRONTEND=noninteractive
    local options=()
    if is_downloaded debian; then
        options=(-o "Dir::Cache::Archives=$DOWNLOADS/debian")
    fi
    apt-get update -q
    apt-get install -y -q --no-install-recommends "${options[@]}" ca-certificates "$@"
}

# is_downloaded PART: succeeds if download_system_tools has completed that part.
is_downloaded() {
    [[ -n $DOWNLOADS && -d $DOWNLOADS/$1 ]]
}

# download_debian PACKAGE…
download_debian() {
    if (($# == 0)); then
        return
    fi
    mkdir -p "$DOWNLOADS/debian.partial/partial"
    apt-get update -q
    apt-get install -y -q --no-install-recommends --download-only \
        -o "Dir::Cache::Archives=$DOWNLOADS/debian.partial" ca-certificates "$@"
    mv "$DOWNLOADS/debian.partial" "$DOWNLOADS/debian"
}

# install_cargo_tool NAME VERSION: installs cargo-NAME if it is missing. It prefers a prebuilt
# binary, because a build takes minutes even without optimization.
install_cargo_tool() {
    if cargo "$1" --version >/dev/null 2>&1; then
        return
    elif command -v micromamba >/dev/null &&
        micromamba create --yes --quiet --prefix "$TOOLS/cargo-$1" --channel conda-forge "cargo-$1>=$2"; then
        return
    fi
    CARGO_PROFILE_RELEASE_OPT_LEVEL=0 cargo install "cargo-$1" --locked --root "$TOOLS"
}

install_nextest() {
    install_cargo_tool nextest 0.9.132
}

install_deny() {
    install_cargo_tool deny 0.19
}

# install_conda PROGRAM DIRECTORY PACKAGE…: installs packages from conda-forge in $TOOLS/DIRECTORY if
# the program is missing.
install_conda() {
    if command -v "$1" >/dev/null; then
        return
    elif ! command -v micromamba >/dev/null; then
        echo "$1 is missing: install it, or install micromamba and run this again" >&2
        return 1
    fi
    micromamba create --yes --quiet --prefix "$TOOLS/$2" --channel conda-forge "${@:3}"
}

# build_base_image NAME PACKAGE,…: writes the files of the Debian packages to $TOOLS/NAME.tar if that
# is missing.
build_base_image() {
    local release
    if [[ ! -f $TOOLS/$1.tar ]]; then
        # The test binary needs the glibc of this machine's release.
        release=$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)
        mkdir -p "$TOOLS"
        mmdebstrap --variant=extract --include="$2" "$release" "$TOOLS/$1.partial.tar"
        mv "$TOOLS/$1.partial.tar" "$TOOLS/$1.tar"
    fi
}

# Installs helm, the programs of a Kubernetes cluster and a base image for its pods. The cluster also
# uses the containerd of install_container_tools.
install_kubernetes() {
    local program
    for program in helm etcd kubectl kubelet kube-{apiserver,controller-manager,proxy,scheduler}; do
        # A later kubelet may no longer support cgroup v1 or Debian's containerd.
        install_conda "$program" kubernetes kubernetes-helm etcd kubernetes-{client,node,server}=1.34
    done
    install_conda coredns coredns coredns
    [[ -x /usr/lib/cni/ptp ]] || install_debian containernetworking-plugins
    # Backups and restores run xargs and tar, and the test's worker needs Python.
    build_base_image kubernetes-image dash,coreutils,libgcc-s1,findutils,tar,python3
}

# Installs Docker, Docker Compose and a small base image, so that the container test pulls nothing.
install_container_tools() (
    # A later version may no longer support Debian's Docker.
    install_conda docker-compose compose docker-compose=5.5
    mkdir -p "$TOOLS/docker"
    cd "$TOOLS" || exit
    if ! command -v dockerd >/dev/null; then
        # Installing these packages would start a daemon, which changes the machine's firewall.
        ((EUID != 0)) || apt-get update -q
        apt-get download -q containerd docker.io
        for package in containerd_*.deb docker.io_*.deb; do
            dpkg-deb --extract "$package" docker
            rm "$package"
        done
    fi
    build_base_image base-image dash,coreutils,libgcc-s1
)

# Installs rclone, which is also the S3 server of the backup test. Debian's version lacks that server.
install_rclone() {
    install_conda "$TOOLS/rclone/bin/rclone" rclone 'rclone>=1.73'
}

# Installs the newest PostgreSQL, on which the column default is tested in addition to Debian's.
install_newest_postgres() {
    install_conda "$TOOLS/postgres/bin/initdb" postgres 'postgresql>=18'
}

# Installs MySQL, on which the recipe for AUTO_INCREMENT is tested in addition to Debian's MariaDB.
install_mysql() {
    install_conda "$TOOLS/mysql/bin/mysqld" mysql mysql-{server,client}=8.4
}

# The virtual environment with the Python linters, build tools, and the frameworks and servers that
# tests run the Python client in.
PYTHON_TOOLS=$TOOLS/python
PYTHON_REQUIREMENTS=tests/system/clients/packages/requirements.txt
PIP_OPTIONS=(--quiet --disable-pip-version-check --only-binary :all: --requirement "$PYTHON_REQUIREMENTS")

install_python_tools() {
    if cmp --silent "$PYTHON_REQUIREMENTS" "$PYTHON_TOOLS/requirements.txt"; then
        return
    fi
    local options=()
    if is_downloaded python; then
        options=(--no-index --find-links "$DOWNLOADS/python")
    fi
    python3 -m venv --clear "$PYTHON_TOOLS"
    "$PYTHON_TOOLS/bin/python" -m pip install "${PIP_OPTIONS[@]}" "${options[@]}"
    cp "$PYTHON_REQUIREMENTS" "$PYTHON_TOOLS/requirements.txt"
}

download_python_tools() {
    python3 -m pip download "${PIP_OPTIONS[@]}" --dest "$DOWNLOADS/python.partial"
    mv "$DOWNLOADS/python.partial" "$DOWNLOADS/python"
}

# python_tool NAME ARGUMENT…: runs a tool from the virtual environment, or skips it if that is not
# installed.
python_tool() {
    if [[ ! -f $PYTHON_TOOLS/requirements.txt ]]; then
        skip "$1 is not installed; scripts/test-system installs it"
        return
    fi
    "$PYTHON_TOOLS/bin/python" -m "$@"
}

# The JavaScript formatter and linter, the TypeScript compiler, and the packages that tests use.
NODE_TOOLS=$TOOLS/node
NODE_PACKAGES=tests/system/protocols/clients/package.json

install_node_tools() {
    if cmp --silent "$NODE_PACKAGES" "$NODE_TOOLS/installed.json"; then
        return
    fi
    if is_downloaded node; then
        rm -rf "$NODE_TOOLS"
        mkdir -p "$TOOLS"
        mv "$DOWNLOADS/node" "$NODE_TOOLS"
    else
        unpack_node_tools "$NODE_TOOLS"
    fi
    cp "$NODE_PACKAGES" "$NODE_TOOLS/installed.json"
}

download_node_tools() {
    unpack_node_tools "$DOWNLOADS/node.partial"
    mv "$DOWNLOADS/node.partial" "$DOWNLOADS/node"
}

# unpack_node_tools DIRECTORY
unpack_node_tools() {
    install -D -m 644 -t "$1" "$NODE_PACKAGES"
    npm install --prefix "$1" --ignore-scripts --no-audit --no-fund --loglevel error
}

# node_tool NAME ARGUMENT…: runs a tool from the Node.js packages, or skips it if they are not
# installed.
node_tool() {
    if [[ ! -f $NODE_TOOLS/installed.json ]]; then
        skip "$1 is not installed; scripts/test-system installs it"
        return
    fi
    "$NODE_TOOLS/node_modules/.bin/$1" "${@:2}"
}

# run_prettier OPTION: runs prettier on the TypeScript and JavaScript of the clients and the tests.
run_prettier() {
    node_tool prettier "$1" '{bench/clients,clients/node,tests}/**/*.{ts,mts,cts,mjs,cjs}'
}

require_compilers() {
    command -v cc >/dev/null || { echo "cc is missing: install a C compiler" >&2 && return 1; }
    command -v cargo >/dev/null ||
        { echo "cargo is missing: install Rust from https://rustup.rs" >&2 && return 1; }
}

require_linters() {
    local component
    for component in fmt clippy; do
        cargo "$component" --version >/dev/null 2>&1 ||
            { echo "cargo $component is missing: rustup component add rustfmt clippy" >&2 && return 1; }
    done
}
