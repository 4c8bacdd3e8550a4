#!/bin/sh
# Usage: boot.sh ROOT
#
# Boots systemd in the copy-on-write file system ROOT, with only journald and sshd enabled. It must
# be process 1 of new PID, mount, network, UTS, IPC and cgroup namespaces.
set -eu
[ $$ = 1 ]
cd "$1"

# Hide the real devices, and keep systemd from changing the kernel's settings.
mount -t tmpfs -o mode=755 tmpfs dev
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty dev
mkdir dev/pts
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
mount -t proc proc proc
mount -o bind,ro proc/sys proc/sys
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mkdir .old
pivot_root . .old
cd /
umount --lazy /.old
mount --make-rshared /

rm -rf /etc/systemd/system/* /lib/systemd/system/*.wants /lib/systemd/system-generators /etc/fstab
systemctl --quiet add-wants multi-user.target systemd-journald.service ssh.service
# systemd-tmpfiles, which would create this directory, does not run.
mkdir /run/haproxy
# apt needs no repository for a local package. Rebuilding the man page index takes long.
rm -rf /etc/apt/sources.list* /etc/apt/apt.conf.d/* /var/lib/apt/lists/* /var/lib/man-db/auto-update

exec env -i container=test setpriv --bounding-set=-sys_module,-sys_time,-sys_boot,-sys_rawio,-syslog \
    /lib/systemd/systemd --unit=multi-user.target
