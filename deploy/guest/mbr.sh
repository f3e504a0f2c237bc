# Sourced by deploy/guest/disk and deploy/guest/cloud: a disk that a BIOS boots.

# with_grub DISK PARTITION fat|ext2: makes the disk, with Debian's GRUB in front of one partition. That has GRUB's
# configuration, /boot/grub/grub.cfg, in a file system which the named module of GRUB reads.
with_grub() {
    local disk=$1 partition=$2 module=$3 type='\x83'
    local first=2048 # sector at which the partition begins; before it there is room for GRUB
    [ "$module" != fat ] || type='\x0c'
    grub-mkimage -O i386-pc -p '(hd0,msdos1)/boot/grub' -o "$disk.core" biosdisk part_msdos "$module" linux normal boot
    [ "$(stat -c %s "$disk.core")" -le $(((first - 1) * 512)) ]
    # The master boot record: GRUB's code, which reads on from sector 1, then the partition table.
    {
        head -c 440 /usr/lib/grub/i386-pc/boot.img
        head -c 6 /dev/zero
        printf "\\x80\\xfe\\xff\\xff$type\\xfe\\xff\\xff" # active, addressed by sectors alone
        little_endian $first
        little_endian $(($(stat -c %s "$partition") / 512))
        head -c 48 /dev/zero
        printf '\x55\xaa'
        cat "$disk.core"
    } >"$disk"
    rm "$disk.core"
    dd if="$partition" of="$disk" bs=$((first * 512)) seek=1 conv=sparse status=none
}

little_endian() { # 4 bytes
    printf "\\x$(printf %02x $(($1 & 255)))\\x$(printf %02x $(($1 >> 8 & 255)))\\x$(printf %02x $(($1 >> 16 & 255)))\\x$(printf %02x $(($1 >> 24)))"
}
