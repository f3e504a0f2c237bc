# shellcheck shell=bash
# Sourced after deploy/initramfs.sh by the scripts that equip a light node.

# add_loadable_modules KERNEL ROOT [NAME...]: the modules of overlay networks, the firewall and thin pools, and those
# named, with an index for modprobe. The kernel loads them at their first use, so that they cost a boot no time.
add_loadable_modules() {
    local kernel=$1 root=$2 version counters=()
    shift 2
    version=$(kernel_version "$kernel")
    # Later kernels have it in nf_tables.
    ! grep -q nft_objref "$kernel/lib/modules/$version/modules.dep" || counters=(nft_objref)
    add_modules "$kernel" "$root/lib/modules/$version" vxlan veth nf_tables nf_conntrack_bridge nf_conntrack_netlink \
        nft_chain_nat nft_connlimit nft_ct nft_fib_inet nft_limit nft_masq nft_meta_bridge nft_nat nft_reject_bridge \
        nft_reject_inet dm-thin-pool "${counters[@]}" "$@"
    strip --strip-debug --remove-section=.BTF "$root/lib/modules/$version"/modules/*.ko
    cp "$kernel/lib/modules/$version"/modules.{order,builtin,builtin.modinfo} "$root/lib/modules/$version/"
    depmod -b "$root" "$version"
}
