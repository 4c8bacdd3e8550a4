#!/bin/bash
# Usage: cluster.sh CGROUP BINARY IMAGE FAMILIES DNS_CACHE_SECONDS
#
# Runs a one-node Kubernetes cluster until standard input closes, and then removes it. It needs root
# and new mount and network namespaces. The files exist only in the mount namespace.
#
# A kubelet tries to set vm.overcommit_memory and kernel.panic, and would succeed as the machine's
# root. The node therefore runs in a user namespace whose ids belong to no account.
set -euo pipefail
cgroup_name=$1
binary=$2
image=$3

FIRST_ID=2000000000
REMOVAL_TIMEOUT_SECONDS=60
STATE=/run/kubernetes
BASE_IMAGE=target/tools/kubernetes-image.tar
PROGRAMS=(
    containerd containerd-shim-runc-v2 coredns ctr etcd helm kube-apiserver kube-controller-manager
    kube-proxy kube-scheduler kubectl kubelet runc
)
cgroups=()

fail() {
    echo "$1" >&2
    exit 1
}

# Provides the programs and files in $STATE, because the node's user may not read the checkout.
provide_files() {
    local program path
    mkdir -p $STATE/{bin,images,clone/cluster/deploy}
    for program in "${PROGRAMS[@]}"; do
        path=$(command -v "$program") || fail "$program is missing: run scripts/test-release"
        touch "$STATE/bin/$program"
        mount --bind --read-only "$path" "$STATE/bin/$program"
    done
    install "$binary" $STATE/bin/highwater
    install tests/system/deployment/kubernetes/node.sh $STATE
    cp -R cluster/deploy/helm $STATE/clone/cluster/deploy
}

# Builds Highwater's image, with the second tag `next`. Its base also serves as the sandbox image
# and as the worker's image.
build_images() (
    export STORAGE_DRIVER=overlay TMPDIR=/run
    podman import --quiet --change 'ENV PATH=/usr/local/bin:/usr/bin:/bin' \
        --change 'ENTRYPOINT ["sleep", "infinity"]' $BASE_IMAGE localhost/base
    install -D "$binary" /run/context/package/bin/highwater
    install -d -m 700 /run/context/volumes/{data,keys}
    podman build --quiet --pull=never --file cluster/deploy/Containerfile --build-arg FILES=prebuilt \
        --build-arg BASE=localhost/base --tag "$image" --tag "${image%:*}:next" /run/context
    podman save --quiet --multi-image-archive --output $STATE/images/all.tar localhost/base "$image" "${image%:*}:next"
    chmod 644 $STATE/images/all.tar
)

# Creates a child of this process's cgroup in each hierarchy, so that its limits still apply.
create_cgroups() {
    local name path parent cgroup
    while IFS=: read -r _ name path; do
        name=${name#name=}
        parent=/sys/fs/cgroup/${name:-unified}${path%/}
        cgroup=$parent/$cgroup_name
        mkdir "$cgroup"
        cgroups+=("$cgroup")
        if [[ $name == cpuset ]]; then
            cat "$parent/cpuset.cpus" >"$cgroup/cpuset.cpus"
            cat "$parent/cpuset.mems" >"$cgroup/cpuset.mems"
        fi
        chown -R $FIRST_ID:$FIRST_ID "$cgroup"
    done </proc/self/cgroup
}

# A cgroup is busy until its last process has exited, which can be later if a signal stopped this script.
remove_cgroups() {
    local cgroup deadline=$((SECONDS + REMOVAL_TIMEOUT_SECONDS))
    for cgroup in "${cgroups[@]}"; do
        until find "$cgroup" -depth -type d -delete 2>/dev/null; do
            ((SECONDS < deadline)) || fail "cannot remove $cgroup"
            sleep 0.2
        done
    done
}

# Creates the user namespace, and opens it as descriptor 3.
create_user_namespace() {
    local holder
    coproc unshare --user sh -c 'echo $$; exec cat'
    read -r holder <&"${COPROC[0]}"
    echo "0 $FIRST_ID 65536" >"/proc/$holder/uid_map"
    echo "0 $FIRST_ID 65536" >"/proc/$holder/gid_map"
    exec 3<"/proc/$holder/ns/user"
    kill "$holder"
}

# Returns once every process of the node has exited.
run_node() (
    for cgroup in "${cgroups[@]}"; do
        echo $BASHPID >"$cgroup/cgroup.procs"
    done
    ln -s /proc/$BASHPID/ns/net $STATE/net
    cd $STATE
    exec env --ignore-environment PATH=$STATE/bin:/usr/sbin:/usr/bin:/sbin:/bin nsenter --user=/proc/self/fd/3 \
        unshare --net --mount --uts --ipc --cgroup --pid --kill-child --mount-proc ./node.sh "$@"
)

((EUID == 0)) || fail "the Kubernetes tests need root"
[[ -d /sys/fs/cgroup/memory && -d /sys/fs/cgroup/unified ]] ||
    fail "the Kubernetes tests support only cgroup v1: boot with systemd.unified_cgroup_hierarchy=0"
[[ -f $BASE_IMAGE ]] || fail "$BASE_IMAGE is missing: run scripts/test-release"

umask 022
# Hide the machine's own Podman and containerd, and keep all writes in memory.
for directory in /run /var/lib /dev/shm; do
    mount -t tmpfs -o mode=755 tmpfs $directory
done
provide_files
build_images </dev/null >/dev/null
chown $FIRST_ID:$FIRST_ID /run $STATE
trap remove_cgroups EXIT
create_cgroups
create_user_namespace
run_node "${@:4}"
