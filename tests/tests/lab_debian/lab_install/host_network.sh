#!/usr/bin/env bash
# The steps of the host network scenario.
#   host_network.sh prepare RELEASE SHARED   on the host: fills the lab's shared directory, and prints the steps
#   host_network.sh STEP VM                  on the node
# mod.rs plays `guest-writes` (the VM has not restarted, and is reachable) and `power-cut` itself.
set -euo pipefail

if [ "$1" = prepare ]; then
    # shellcheck source=/dev/null
    . "$(dirname "$0")/../../../../deploy/apt.sh"
    if [ "$2" = 12 ]; then suite=bookworm; else suite=trixie; fi
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    foreign_apt "$work/apt" "$suite" >&2
    cp "$0" "$3/"
    (cd "$3" && APT_CONFIG=$work/apt/conf apt-get download -q ifupdown >&2)
    echo use-ifupdown back-to-ifupdown bridge guest-writes wrong-gateway bond guest-writes \
        before-power-cut power-cut after-power-cut
    exit
fi

[ -e /etc/lab/token ] || { echo "$0: this is not a lab node" >&2 && exit 2; }
PATH=$PATH:/usr/sbin:/sbin
trial=/run/holdfast-network
# The NFS server stands in for a router.
gateway=10.77.0.10 wrong=10.77.0.253
report() {
    echo "failed in line $1"
    cat $trial/log
    ip -brief address
    ip route
    journalctl --no-pager -n 30 -u systemd-networkd
}
set -E
trap 'report $LINENO >&2' ERR

await() {
    for _ in $(seq 120); do
        if "$@"; then return; fi
        sleep 1
    done
    return 1
}
has() { grep -q -- "$1" <<<"$("${@:2}" 2>&1)"; }
routes_through() { has "^default via $1 " ip route; }
is_armed() { has '"disarmed": ""' clusterctl ha status -o json; }
ended() { await has "$1" cat $trial/result && await is_armed; }
network() { clusterctl node network "$@"; }
use_wrong_gateway() {
    network show --document | sed "s/\"$gateway\"/\"$wrong\"/" | network apply -f - --confirm-within "$1"
    await routes_through "$wrong dev hfbr0"
}
bond_carries() { nc -z -w 2 198.51.100.2 9000; }

case $1 in
use-ifupdown)
    # As after Debian's installer. The VM stays on hfbr0, which has no uplink now.
    mkdir -p /etc/network
    printf '%s\n' 'source /etc/network/interfaces.d/*' 'auto lo' 'iface lo inet loopback' 'auto eth0' \
        'iface eth0 inet static' '    address 10.77.0.1/24' "    gateway $gateway" >/etc/network/interfaces
    dpkg-deb --fsys-tarfile /shared/ifupdown_*.deb | tar -C / -x --keep-directory-symlink --no-overwrite-dir
    systemctl disable lab-network.service
    systemctl enable networking.service
    ip address flush dev hfbr0
    ip link set eth0 nomaster
    ifup eth0
    has 'node network bridge eth0' clusterctl network create out --bridge out0 --uplink eth0
    ;;
back-to-ifupdown)
    network bridge eth0 --name hfbr0
    await routes_through "$gateway dev hfbr0"
    network rollback
    ended rolled-back
    routes_through "$gateway dev eth0"
    has eth0 ifquery --state
    ;;
bridge)
    network bridge eth0 --name hfbr0
    await routes_through "$gateway dev hfbr0"
    network confirm
    ended confirmed
    has 1 cat /sys/class/net/hfbr0/bridge/vlan_filtering
    has 2-4094 bridge -compressvlans vlan show dev eth0
    has '^iface eth0' cat /var/backups/holdfast/network-*/etc/network/interfaces
    ;;
wrong-gateway)
    use_wrong_gateway 30s
    has 'does not answer' network confirm
    ended rolled-back
    routes_through "$gateway dev hfbr0"
    ;;
bond)
    # Two cables to a switch in a namespace.
    ip netns add switch
    ip -n switch link add switch up type bridge
    ip -n switch address add 198.51.100.2/24 dev switch
    for cable in m1 m2; do
        ip link add $cable type veth peer name $cable netns switch
        ip -n switch link set $cable master switch up
    done
    systemd-run --unit=listener ip netns exec switch nc -lk 9000
    {
        network show --document
        printf '%s\n' '[interfaces.bond0]' 'kind = "bond"' 'mode = "active-backup"' 'ports = ["m1", "m2"]' \
            'addresses = ["198.51.100.1/24"]' \
            '[interfaces.vlan20]' 'kind = "vlan"' 'parent = "hfbr0"' 'id = 20' 'addresses = ["203.0.113.1/24"]'
    } | network apply -f - --confirm-within 5min
    await has 203.0.113.1 ip address show dev vlan20
    has ' 20' bridge vlan show dev hfbr0
    await bond_carries
    active=$(cat /sys/class/net/bond0/bonding/active_slave)
    ip -n switch link set "$active" down
    await bond_carries
    [ "$(cat /sys/class/net/bond0/bonding/active_slave)" != "$active" ]
    network rollback
    ended rolled-back
    [ ! -e /sys/class/net/bond0 ]
    [ ! -e /sys/class/net/vlan20 ]
    ;;
before-power-cut)
    clusterctl vm stop "$2"
    sync
    use_wrong_gateway 1h
    ;;
after-power-cut)
    await routes_through "$gateway dev hfbr0"
    [ -z "$(ip -4 address show dev eth0)" ]
    await nc -z -w 2 $gateway 2049
    await is_armed
    ;;
*) false ;;
esac
