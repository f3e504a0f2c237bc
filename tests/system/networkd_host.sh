#!/bin/sh
# Makes a machine (machine.sh) a host with its own /etc and the real systemd-networkd, then runs its agent.
#   networkd_host.sh boot FOLDER AGENT ARGUMENT...
# Under the names systemctl, systemd-run, ifup and ifdown, it stands in for the parts of them that a change uses.
set -eu
agent_path=$PATH
PATH=$PATH:/usr/sbin:/usr/bin:/sbin:/bin

start_networkd() {
    # With a read-only /sys, it does not wait for udev.
    setsid flock /run/networkd.lock unshare --mount sh -c \
        'mount -o remount,bind,ro /sys && echo $$ >/run/networkd.pid && exec /lib/systemd/systemd-networkd' \
        </dev/null >>/run/networkd.log 2>&1 &
    until [ -s /run/networkd.pid ]; do sleep 0.05; done
}

if [ "${1:-}" = boot ]; then
    # Only the first process of a new machine, whose /run is still empty.
    if [ $$ != 1 ] || [ -e /run/systemd ]; then echo "$0: not in a machine" >&2 && exit 1; fi
    folder=$2
    shift 2
    mount --bind "$folder/etc" /etc
    mount --bind "$folder/backups" /var/backups
    mkdir -p /run/systemd/system
    : >/run/test-host
    ip address flush dev eth0
    [ ! -e /etc/networkd-enabled ] || start_networkd
    ! grep -q '^auto eth0' /etc/network/interfaces || ifup eth0
    PATH=$agent_path exec "$@"
fi

[ -e /run/test-host ] || { echo "$0: not in a machine" >&2 && exit 1; }
case "${0##*/} $*" in
ifup*)
    ip link set eth0 up
    ip address add "$(sed -n 's/^ *address //p' /etc/network/interfaces)" dev eth0
    ip route add default via "$(sed -n 's/^ *gateway //p' /etc/network/interfaces)"
    ;;
ifdown*) ip address flush dev eth0 && ip link set eth0 down ;;
systemd-run*)
    while [ "${1#--}" != "$1" ]; do shift; done
    setsid "$@" </dev/null >/dev/null 2>&1 &
    # The caller kills this process group when it ends.
    until [ -e /run/holdfast-network/started ]; do sleep 0.05; done
    ;;
*is-active*systemd-networkd*) [ -s /run/networkd.pid ] ;;
*" enable "*systemd-networkd*) : >/etc/networkd-enabled ;;
*" start "*systemd-networkd*) start_networkd ;;
*" stop "*systemd-networkd*)
    [ ! -s /run/networkd.pid ] || kill "$(cat /run/networkd.pid)"
    flock /run/networkd.lock rm -f /run/networkd.pid
    ;;
esac
