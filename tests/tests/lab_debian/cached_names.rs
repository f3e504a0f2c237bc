//! An NFS client caches which files exist, although another client may delete or create them.

use crate::site::{Pool, Site};

/// A new disk can take the name of an image that was just deleted elsewhere. A second mount with
/// a cache of its own stands in for the other node.
pub(crate) fn deleted_image_is_gone(site: &Site) -> anyhow::Result<()> {
    let pool = Pool::Nfs.name();
    let script = format!(
        r#"set -e
        printf '%s\n' 'name = "again"' 'memory = "64MiB"' \
            'disks = [{{ image = "{pool}/gone.raw", size = "1MiB" }}]' >/run/again.toml
        mkdir -p /run/other
        mount -o nosharecache "$(findmnt -no SOURCE /mnt/holdfast/{pool})" /run/other
        trap 'umount /run/other' EXIT
        truncate -s 1M /run/other/gone.raw
        clusterctl vm create -f /run/again.toml --dry-run
        test -e /mnt/holdfast/{pool}/gone.raw
        rm /run/other/gone.raw
        clusterctl vm create -f /run/again.toml --dry-run"#
    );
    site.sh(1, &script).map(drop)
}

/// A `shared-dir` pool on a mount with the default options, which also cache that a name is missing,
/// finds an image that was just created elsewhere.
pub(crate) fn new_image_is_found(site: &Site) -> anyhow::Result<()> {
    let pool = Pool::Nfs.name();
    let script = format!(
        r#"set -e
        printf '%s\n' 'name = "new"' 'memory = "64MiB"' \
            'disks = [{{ image = "cached/new.raw" }}]' >/run/new.toml
        mkdir -p /mnt/cached
        mount -o nosharecache "$(findmnt -no SOURCE /mnt/holdfast/{pool})" /mnt/cached
        trap 'umount -l /mnt/cached' EXIT
        clusterctl storage create cached --kind shared-dir --create --path /mnt/cached/cached
        test ! -e /mnt/cached/cached/new.raw
        truncate -s 1M /mnt/holdfast/{pool}/cached/new.raw
        clusterctl vm create -f /run/new.toml --dry-run
        clusterctl storage delete cached
        rm -r /mnt/holdfast/{pool}/cached"#
    );
    site.sh(1, &script).map(drop)
}
