#!/bin/bash
# Usage: node.sh FAMILIES DNS_CACHE_SECONDS
#
# Starts the programs of a one-node Kubernetes cluster, prints `ready`, and exits when standard input
# closes. It must be process 1 of the namespaces that cluster.sh creates, so that all pods exit with
# it. FAMILIES is IPv4, IPv6 or IPv4,IPv6. The network has no route to the outside.
set -euo pipefail
[[ $$ == 1 ]]
families=$1
dns_cache_seconds=$2

START_TIMEOUT_SECONDS=300
# Each deleted claim uses up a volume.
VOLUME_COUNT=24
export HOME=$PWD KUBECONFIG=$PWD/kubeconfig

start() {
    "$@" </dev/null >"$1.log" 2>&1 &
}

wait_until() {
    until "$@" >wait.log 2>&1; do
        if ((SECONDS > START_TIMEOUT_SECONDS)); then
            echo "timed out: $*" >&2
            tail ./*.log >&2
            exit 1
        fi
        sleep 0.5
    done
}

join() {
    local IFS=,
    echo "$*"
}

mount_file_systems() {
    local name
    mount -t tmpfs -o mode=755 tmpfs /var/lib
    mount -t tmpfs -o mode=755 tmpfs /var/log
    echo 'nameserver 127.0.0.1' >resolv.conf
    [[ ! -e /etc/resolv.conf ]] || mount --bind resolv.conf /etc/resolv.conf
    mount -t sysfs sysfs /sys
    mount -t tmpfs tmpfs /sys/fs/cgroup
    while IFS=: read -r _ name _; do
        if [[ -n $name ]]; then
            mkdir "/sys/fs/cgroup/${name#name=}"
            mount -t cgroup -o "$name" cgroup "/sys/fs/cgroup/${name#name=}"
        fi
    done </proc/self/cgroup
    mount --make-rshared /
}

# add_family ADDRESS SERVICES PODS ROUTE: adds the node's address, the networks of the Services and
# the pods, and the pods' route to all of them.
add_family() {
    ip address add "$1" dev node
    ip route add "$2" dev node
    addresses+=("$1")
    service_networks+=("$2")
    pod_networks+=("$3")
    cni_ranges+=("[{\"subnet\": \"$3\"}]")
    cni_routes+=("{\"dst\": \"$4\"}")
}

create_network() {
    hostname node
    ip link set lo up
    # Duplicate address detection would delay each new address.
    [[ $families != *IPv6* ]] || echo 0 >/proc/sys/net/ipv6/conf/default/accept_dad
    # The kubelet rejects a loopback address.
    ip link add node up type bridge
    [[ $families != *IPv4* ]] || add_family 10.200.0.1 10.96.0.0/24 10.244.0.0/24 10.0.0.0/8
    [[ $families != *IPv6* ]] || add_family fd00:200::1 fd00:96::/112 fd00:244::/64 fd00::/16
}

write_configuration() {
    openssl genrsa -out accounts.key 2048 2>/dev/null
    echo secret,admin,1,system:masters >tokens.csv
    cat >kubeconfig <<END
apiVersion: v1
kind: Config
current-context: test
contexts: [{name: test, context: {cluster: test, user: test, namespace: prod}}]
users: [{name: test, user: {token: secret}}]
clusters:
  - name: test
    cluster:
      server: https://127.0.0.1:6443
      tls-server-name: kubernetes
      certificate-authority: $PWD/certs/apiserver.crt
END
    chmod 600 kubeconfig
    # The ptp plugin routes between the pods, so Services work without br_netfilter.
    mkdir cni
    cat >cni/pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "ptp", "ipam": {"type": "host-local",
  "ranges": [$(join "${cni_ranges[@]}")], "routes": [$(join "${cni_routes[@]}")]}}]}
END
    cat >containerd.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/base:latest"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {bin_dir = "/usr/lib/cni", conf_dir = "$PWD/cni"}
END
    cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDomain: cluster.local
clusterDNS: ["${addresses[0]}"]
resolvConf: ""
volumePluginDir: $PWD/plugins
# A changed Secret reaches the pods at this interval, which is 1 minute by default.
syncFrequency: 10s
# A user namespace cannot manage the machine's resources.
featureGates: {KubeletInUserNamespace: true}
cgroupsPerQOS: false
enforceNodeAllocatable: []
failCgroupV1: false
failSwapOn: false
oomScoreAdj: 0
localStorageCapacityIsolation: false
# No image could be pulled again, and a busy machine must not evict pods.
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 0%}
END
    {
        echo "cluster.local {"
        echo "bind ${addresses[0]}"
        printf 'kubernetes {\n kubeconfig %s test\n ttl 30\n}\n' "$KUBECONFIG"
        ((dns_cache_seconds == 0)) || echo "cache $dns_cache_seconds"
        echo "}"
    } >Corefile
}

start_programs() {
    start etcd --data-dir etcd --unsafe-no-fsync
    start containerd --config containerd.toml
    start kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address "${addresses[0]}" \
        --service-cluster-ip-range "$(join "${service_networks[@]}")" --cert-dir certs \
        --token-auth-file tokens.csv --authorization-mode RBAC --kubelet-preferred-address-types InternalIP \
        --service-account-issuer https://localhost --service-account-key-file accounts.key \
        --service-account-signing-key-file accounts.key
    wait_until ctr version
    ctr --namespace k8s.io images import images/all.tar >/dev/null
    wait_until kubectl get --raw /readyz
    # Without a long grace period, a busy machine could mark the node as lost.
    start kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 \
        --service-account-private-key-file accounts.key --root-ca-file certs/apiserver.crt \
        --node-monitor-grace-period 10m
    start kube-scheduler --kubeconfig kubeconfig --leader-elect=false --secure-port 0
    start kubelet --kubeconfig kubeconfig --config kubelet.yaml --node-ip "$(join "${addresses[@]}")"
    # With these zeros, kube-proxy does not try to change settings of the machine.
    start kube-proxy --kubeconfig kubeconfig --cluster-cidr "$(join "${pod_networks[@]}")" --oom-score-adj 0 \
        --conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0
    start coredns
}

# Creates volumes that belong to root and have lost+found, as new disks do, and prints their objects.
# Unlike hostPath volumes, local ones get the pod's fsGroup.
create_volumes() {
    local number
    cat <<END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
END
    for number in $(seq $VOLUME_COUNT); do
        install -d -m 700 "volumes/$number/lost+found"
        cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$number}
spec:
  storageClassName: local
  capacity: {storage: 2Gi}
  accessModes: [ReadWriteOnce]
  local: {path: $PWD/volumes/$number}
  nodeAffinity:
    required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}
END
    done
}

mount_file_systems
create_network
write_configuration
start_programs
{
    create_volumes | kubectl create --filename -
    kubectl create namespace prod
    kubectl label namespace prod pod-security.kubernetes.io/enforce=restricted
} >/dev/null
wait_until kubectl get serviceaccount default
wait_until kubectl wait --for condition=Ready node/node
echo ready
cat >/dev/null
