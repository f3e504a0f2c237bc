# The first process of a machine (machines.rs), in namespaces of its own: plugs it into the switch, gives it what a
# machine has for itself, and becomes its agent. Descriptor 3 is the switch's network namespace.
#   machine.sh NUMBER FOLDER AGENT ARGUMENT...
# With SMALL_DISK, the agent's data are in a file system of that size, which ends with the machine.
# With NO_RESERVE too, a directory takes the name of the store's reserve, so that the agent cannot allocate it.
# LOOP_DISK is the same with ext4, which can be frozen.
# FOLDER/resolv.conf, if there is one, replaces /etc/resolv.conf.
# MEMINFO names a file that replaces /proc/meminfo. With CGROUPS, VMs get cgroups in the host's hierarchy.
# With RESTART_AGENT, the agent is a child of this script, which restarts it.
# OLD_AGENT is the same with that program in place of AGENT, while FOLDER/upgraded is absent or empty.
set -eu
number=$1 folder=$2
shift 2
boot=$(cat /proc/sys/kernel/random/uuid)

# The port of its last life may still be there.
port=port-${boot%%-*}
ip link add eth0 address "02:00:00:00:00:0$number" type veth peer name "$port" netns /proc/self/fd/3
nsenter --net=/proc/self/fd/3 ip link set "$port" master switch up
exec 3<&-
ip address add "192.0.2.$number/24" dev eth0
# A card for VMs' networks, and the far end of its cable.
ip link add eth1 type veth peer name cable
for link in lo eth0 eth1 cable; do ip link set "$link" up; done

mount -t sysfs sysfs /sys
[ -z "${CGROUPS:-}" ] || mount -t cgroup2 cgroup /sys/fs/cgroup
[ -z "${MEMINFO:-}" ] || mount --bind "$MEMINFO" /proc/meminfo
mount -t tmpfs tmpfs /run
rm -rf "$folder/run"
if [ -n "${SMALL_DISK:-}" ]; then
    mkdir -p "$folder/data"
    mount -t tmpfs -o "size=$SMALL_DISK,mode=700" tmpfs "$folder/data"
    [ -z "${NO_RESERVE:-}" ] || mkdir "$folder/data/reserve"
elif [ -n "${LOOP_DISK:-}" ]; then
    mkdir -p "$folder/data"
    truncate -s "$LOOP_DISK" "$folder/disk"
    mkfs.ext4 -q -F "$folder/disk"
    mount -o loop "$folder/disk" "$folder/data"
    rmdir "$folder/data/lost+found"
    chmod 700 "$folder/data"
fi
if [ -f "$folder/resolv.conf" ]; then
    # It may be a link into /run, which is empty now.
    resolvers=$(readlink -m /etc/resolv.conf)
    case $resolvers in /run/*) install -D /dev/null "$resolvers" ;; esac
    [ ! -f "$resolvers" ] || mount --bind "$folder/resolv.conf" "$resolvers"
fi
echo "$boot" >"$folder/boot_id"
mount --bind "$folder/boot_id" /proc/sys/kernel/random/boot_id
# Its board, by which it is the same machine after a reboot, and its sensors are the test's to say.
mkdir -p "$folder/class/net" "$folder/class/dmi/id" "$folder/bin"
echo "00000000-0000-4000-8000-00000000000$number" >"$folder/class/dmi/id/product_uuid"
mount --bind /sys/class/net "$folder/class/net"
mount --rbind "$folder/class" /sys/class

# All that the agent finds to run: the machine ends with its first process.
for program in reboot poweroff; do
    printf '#!/bin/sh\nkill -TERM $PPID\n' >"$folder/bin/$program"
    chmod +x "$folder/bin/$program"
done
if [ -n "${OLD_AGENT:-}" ]; then
    new=$1
    shift
    while :; do
        if [ -s "$folder/upgraded" ]; then agent=$new; else agent=$OLD_AGENT; fi
        PATH=$folder/bin "$agent" "$@" || true
    done
fi
while [ -n "${RESTART_AGENT:-}" ]; do
    PATH=$folder/bin "$@" || true
done
PATH=$folder/bin exec "$@"
