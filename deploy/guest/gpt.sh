# shellcheck shell=bash disable=SC2154 # `top` is the caller's
# Sourced by deploy/guest/uefi and deploy/guest/pc: a disk that UEFI firmware boots.

# add_shim ROOT: adds Debian's signed shim and GRUB. That GRUB reads EFI/debian/grub.cfg.
add_shim() {
    local root=$1 program
    local shim=usr/lib/shim/shimx64.efi.signed grub=usr/lib/grub/x86_64-efi-signed/grubx64.efi.signed
    shim=$("$top/deploy/package" shim-signed "$shim")/$shim
    grub=$("$top/deploy/package" grub-efi-amd64-signed "$grub")/$grub
    mkdir -p "$root/EFI/BOOT" "$root/EFI/debian"
    # The firmware starts the programs in EFI/BOOT where no entry says otherwise.
    for program in "$root/EFI/BOOT/BOOTX64.EFI" "$root/EFI/debian/shimx64.efi"; do
        cp "$shim" "$program"
        cp "$grub" "${program%/*}/grubx64.efi"
    done
}

# with_system_partition DISK ROOT: makes the disk, with a GPT and the files of ROOT in an EFI system partition.
with_system_partition() {
    local disk=$1 root=$2 mib
    mib=$(($(du -sm --apparent-size "$root" | cut -f1) * 5 / 4 + 4))
    truncate -s "${mib}M" "$disk.partition"
    mformat -i "$disk.partition" -T $((mib * 2048)) ::
    mcopy -i "$disk.partition" -s "$root"/* ::

    # A MiB before it and one behind it, for the partition table and its copy.
    truncate -s $((mib + 2))M "$disk"
    sfdisk --quiet "$disk" <<END
label: gpt
start=2048, size=$((mib * 2048)), type=C12A7328-F81F-11D2-BA4B-00A0C93EC93B
END
    dd if="$disk.partition" of="$disk" bs=1M seek=1 conv=notrunc status=none
    rm "$disk.partition"
}
