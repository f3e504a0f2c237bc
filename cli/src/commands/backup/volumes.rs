//! Helps to find a file's volume in a backup. The API does not return a backup's document, so mount
//! points come from the container's present document, for the disks that it still has.

use std::collections::BTreeMap;

use proto::v1;
use proto::v1::vms_client::VmsClient;

use crate::connect::Session;
use crate::failure::Failure;

/// The mount point of each volume that has one, by the volume's name.
pub(super) type Mounts = BTreeMap<String, String>;

/// Empty if `vm` is not a container, or cannot be read.
pub(super) async fn mounts(session: &Session, vm: &str, list: &v1::BackupFileList) -> Mounts {
    let mut client = VmsClient::new(session.channel.clone());
    let request = v1::ShowVmRequest { vm: vm.to_owned() };
    match (session.call("look up the vm", client.show(request)).await, &list.backup) {
        (Ok(vm), Some(backup)) => mounts_in(&vm.document, &backup.disks),
        _ => Mounts::new(),
    }
}

/// Matches disks by image, because their numbers may have changed since the backup.
fn mounts_in(document: &str, saved: &[v1::BackupDiskInfo]) -> Mounts {
    let document = toml::from_str::<toml::Table>(document).unwrap_or_default();
    let disks = document.get("disks").and_then(toml::Value::as_array).into_iter().flatten();
    let mounts = disks.filter_map(|disk| {
        let (image, mount) = (disk.get("image")?.as_str()?, disk.get("mount")?.as_str()?);
        let index = saved.iter().find(|it| it.image == image)?.index;
        mount.starts_with('/').then(|| (format!("disk{index}"), mount.to_owned()))
    });
    mounts.collect()
}

/// Improves the failure to find `path`, if the cause is that it names no volume.
pub(super) fn explain(
    failure: Failure,
    path: &str,
    volumes: &[v1::BackupVolume],
    mounts: &Mounts,
) -> Failure {
    let names = components(path);
    let first = names.first().copied().unwrap_or_default();
    let readable = volumes.iter().filter(|it| it.obstacle.is_empty());
    let readable: Vec<String> = readable
        .map(|it| match mounts.get(&it.name) {
            Some(mount) => format!("/{} (mounted at {mount})", it.name),
            None => format!("/{}", it.name),
        })
        .collect();
    if readable.is_empty() || volumes.iter().any(|it| it.name == first) {
        return failure;
    }
    let choices = format!("start the path with one of these: {}", readable.join(", "));
    let is_disk =
        first.strip_prefix("disk").is_some_and(|it| it.starts_with(|c: char| c.is_ascii_digit()));
    if is_disk || first.starts_with("lvm:") {
        return failure.why(format!("the backup has no volume `{first}`")).remedy(choices);
    }
    // The only readable volume may be left out, so the file itself is missing.
    if readable.len() == 1 {
        return failure;
    }
    let holders = mounts.iter().filter_map(|(volume, mount)| {
        Some((volume, mount, names.strip_prefix(components(mount).as_slice())?))
    });
    match holders.min_by_key(|(_, _, rest)| rest.len()) {
        // A volume whose mount point is unknown could hold the path too.
        Some((volume, mount, rest)) if mount != "/" || mounts.len() == volumes.len() => {
            let path = format!("/{volume}/{}", rest.join("/"));
            failure.remedy(format!("{mount} is /{volume}, so write {}", path.trim_end_matches('/')))
        }
        _ => failure.remedy(choices),
    }
}

fn components(path: &str) -> Vec<&str> {
    path.split('/').filter(|name| !matches!(*name, "" | ".")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::Exit;

    const DOCUMENT: &str = r#"disks = [
        { image = "p/root", mount = "/" },
        { image = "p/new", mount = "/new" },
        { image = "p/data", mount = "/data" },
        { image = "p/old", mount = "previous" },
    ]"#;

    /// The message for a backup of these images.
    fn explained(images: &[&str], path: &str) -> String {
        let (mut disks, mut volumes) = (Vec::new(), Vec::new());
        for (index, image) in (0..).zip(images) {
            disks.push(v1::BackupDiskInfo { index, image: (*image).to_owned(), size_bytes: 0 });
            volumes.push(v1::BackupVolume { name: format!("disk{index}"), ..Default::default() });
        }
        let failure = Failure::new(Exit::NotFound, "unchanged");
        explain(failure, path, &volumes, &mounts_in(DOCUMENT, &disks)).to_string()
    }

    #[test]
    fn a_path_of_a_container_leads_to_its_volume() {
        for (path, expected) in [
            ("/data/x", "/data is /disk1, so write /disk1/x"),
            ("data/", "so write /disk1"),
            ("/database", "so write /disk0/database"),
            ("/disk1/absent", "unchanged"),
        ] {
            let text = explained(&["p/root", "p/data"], path);
            assert!(text.ends_with(expected), "{text}");
        }
    }

    #[test]
    fn otherwise_the_volumes_are_listed() {
        let text = explained(&["p/root", "p/old"], "/etc");
        assert!(text.ends_with("these: /disk0 (mounted at /), /disk1"), "{text}");
        let text = explained(&["p/other"], "/disk0p1/etc");
        assert!(text.contains("no volume `disk0p1`") && text.ends_with("these: /disk0"), "{text}");
        assert!(explained(&["p/other"], "/etc").ends_with("unchanged"));
    }
}
