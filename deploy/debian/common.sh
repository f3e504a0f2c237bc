# shellcheck shell=bash
# Sourced by the scripts in this directory.
PATH=$PATH:/usr/sbin:/sbin

die() {
    echo "deploy/debian: $*" >&2
    exit 1
}

digest() { sha256sum | cut -c1-16; }

require_root() {
    [ "$(id -u)" = 0 ] || die "building a Debian image needs root, because packages are installed in a chroot"
}

# logged LOG COMMAND...: runs the command and shows the end of its output only if it fails.
logged() {
    local log=$1 status
    shift
    set +e
    (
        set -e
        "$@"
    ) >"$log" 2>&1
    status=$?
    set -e
    [ $status != 0 ] || return 0
    tail -n 20 "$log" >&2
    die "$1 failed"
}

# make_disk TREE IMAGE: a sparse ext4 image with the tree's files.
make_disk() {
    mke2fs -q -t ext4 -E lazy_itable_init=0,lazy_journal_init=1 -N 65536 -d "$1" "$2" 8G >/dev/null
}
