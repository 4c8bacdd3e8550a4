#!/bin/sh
# Usage: docker.sh CGROUP
#
# Runs a Docker daemon until standard input closes. It must be process 1 of new PID, mount and
# network namespaces, so that the containers, their files and their networks disappear with it.
set -eu
[ $$ = 1 ]

# Hide the machine's own Docker and Podman, and keep all their writes in memory.
mount -t tmpfs tmpfs /run
for directory in /etc /opt /var/lib; do
    layer=/run/overlays$directory
    mkdir -p "$layer/upper" "$layer/work"
    mount -t overlay -o "lowerdir=$directory,upperdir=$layer/upper,workdir=$layer/work" overlay "$directory"
done
for directory in /dev/shm /etc/docker /var/lib/docker /var/lib/containers; do
    mkdir -p "$directory"
    mount -t tmpfs tmpfs "$directory"
done
mkdir /run/client
echo '{}' >/run/client/config.json
# With this and --dns, the lookup of an unknown name fails immediately, on loopback.
rm -f /etc/resolv.conf
echo 'nameserver 127.0.0.1' >/etc/resolv.conf

# A relative cgroup keeps the containers within the test's resource limits.
dockerd --host unix:///run/test-docker.sock --bridge none --dns 127.0.0.1 \
    --exec-opt native.cgroupdriver=cgroupfs --cgroup-parent "$1" 2>&1 | sed -u /level=info/d >&2 &
echo mounted
cat >/dev/null
