//! Finds a Proxmox volume on its host, by `storage.cfg`.

use std::collections::BTreeMap;

use crate::{Location, Options, text};

#[derive(Debug, Default)]
struct Storage {
    kind: String,
    properties: BTreeMap<String, String>,
}

#[derive(Debug)]
pub(super) struct Storages(BTreeMap<String, Storage>);

impl Storages {
    pub(super) fn of(options: &Options) -> Self {
        let source = text::decode(options.storage_cfg.as_deref().unwrap_or_default());
        // Proxmox has this one even if the file does not list it.
        let source = format!("dir: local\n path /var/lib/vz\n{source}");
        let mut storages: Vec<(String, Storage)> = Vec::new();
        for line in source.lines().map(str::trim).filter(|line| !line.starts_with('#')) {
            let Some((word, rest)) = line.split_once(char::is_whitespace) else { continue };
            let rest = rest.trim().to_owned();
            if let Some(kind) = word.strip_suffix(':') {
                storages.push((rest, Storage { kind: kind.to_owned(), ..Storage::default() }));
            } else if let Some((_, storage)) = storages.last_mut() {
                storage.properties.insert(word.to_owned(), rest);
            }
        }
        Self(storages.into_iter().collect())
    }

    /// `volume` is `STORAGE:NAME` or an absolute path.
    pub(super) fn locate(&self, volume: &str) -> Location {
        let (path, name) = match volume.split_once(':').filter(|_| !volume.starts_with('/')) {
            Some((id, name)) => (self.path(id, name), name),
            None => (Some(volume.to_owned()), volume),
        };
        let sibling = Some(text::base_name(name)).filter(|name| text::is_plain(name));
        Location {
            sibling: sibling.map(str::to_owned),
            path: path.filter(|path| path.starts_with('/')),
        }
    }

    fn path(&self, id: &str, name: &str) -> Option<String> {
        let storage = self.0.get(id)?;
        let property = |key: &str| storage.properties.get(key);
        // A linked clone is BASE/NAME, or ID/BASE/ID/NAME in a directory.
        let mut parts = name.rsplit('/');
        let (file, owner) = (parts.next()?, parts.next());
        if !name.split('/').all(text::is_plain) {
            return None;
        }
        match storage.kind.as_str() {
            "lvm" | "lvmthin" => Some(format!("/dev/{}/{file}", property("vgname")?)),
            "zfspool" => Some(format!("/dev/zvol/{}/{file}", property("pool")?)),
            "dir" | "nfs" | "cifs" | "cephfs" | "glusterfs" | "btrfs" => {
                let root = property("path").cloned().unwrap_or_else(|| format!("/mnt/pve/{id}"));
                let subvolume = file.strip_suffix(".raw").filter(|_| storage.kind == "btrfs");
                Some(match (owner?, subvolume) {
                    ("snippets", _) => format!("{root}/snippets/{file}"),
                    (owner, Some(subvolume)) => {
                        format!("{root}/images/{owner}/{subvolume}/disk.raw")
                    }
                    (owner, None) => format!("{root}/images/{owner}/{file}"),
                })
            }
            _ => None,
        }
    }
}
