#!/bin/sh
# The first process of an IPv6-only node (ipv6.rs), in its own namespaces. Descriptor 3 is the
# network namespace of the switch.
#   ipv6.sh ADDRESS ROUTER AGENT ARGUMENT...
# ROUTER is the default gateway, or "none".
set -eu
address=$1 router=$2
shift 2
port=port${address##*:}
ip link add eth0 type veth peer name "$port" netns /proc/self/fd/3
nsenter --net=/proc/self/fd/3 ip link set "$port" master switch up
exec 3<&-
ip link set lo up
ip address delete 127.0.0.1/8 dev lo
ip link set eth0 up
ip address add "$address/64" dev eth0 nodad
[ "$router" = none ] || ip -6 route add default via "$router"
mount -t sysfs sysfs /sys
mount -t tmpfs tmpfs /run
exec "$@"
