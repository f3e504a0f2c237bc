//! The disk on which cloud-init finds what it is told: its NoCloud data source, a FAT file system with the label
//! CIDATA. Made anew wherever the VM's process begins, and the same everywhere.
//!
//! Facts: cloud-init's documentation, "NoCloud"; YAML takes JSON.

use std::fs::File;
use std::io::{self, Cursor, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

use fatfs::{FileSystem, FormatVolumeOptions, FsOptions};
use nix::sys::memfd::{MFdFlags, memfd_create};
use proto_types::{CloudInitSpec, Name, VmId};
use vmm_core::virtio::Image;

use super::cloud_init_files::files;

/// All texts at their longest fit, and no guest misses the space: what is not written takes none.
const BYTES: usize = 4 << 20;
/// A file in memory takes whole pages of it.
const PAGE: usize = 4096;
const LABEL: [u8; 11] = *b"CIDATA     ";

/// The disk of a VM.
///
/// # Errors
/// If there is no memory for it.
pub(super) fn disk(
    spec: &CloudInitSpec,
    name: &Name,
    vm_id: VmId,
    macs: &[[u8; 6]],
) -> Result<Image, Box<dyn std::error::Error + Send + Sync>> {
    let file = in_memory(&volume(&files(spec, name, vm_id, macs))?)?;
    Ok(Image::from_file(file, Path::new("cloud-init"), true)?)
}

/// A file with these bytes. Pages that are all zero are left out, and read as zeros all the same.
fn in_memory(bytes: &[u8]) -> io::Result<File> {
    let file = File::from(memfd_create("cloud-init", MFdFlags::MFD_CLOEXEC)?);
    file.set_len(bytes.len() as u64)?;
    for (offset, page) in (0_u64..).step_by(PAGE).zip(bytes.chunks(PAGE)) {
        if page.iter().any(|byte| *byte != 0) {
            file.write_all_at(page, offset)?;
        }
    }
    Ok(file)
}

fn volume(files: &[(&str, String)]) -> io::Result<Vec<u8>> {
    let mut volume = Cursor::new(vec![0; BYTES]);
    let options = FormatVolumeOptions::new().volume_label(LABEL).volume_id(1);
    fatfs::format_volume(&mut volume, options)?;
    let file_system = FileSystem::new(&mut volume, FsOptions::new())?;
    for (name, text) in files {
        file_system.root_dir().create_file(name)?.write_all(text.as_bytes())?;
    }
    file_system.unmount()?;
    Ok(volume.into_inner())
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn cloud_init_finds_its_files() {
        let spec = CloudInitSpec {
            ssh_keys: vec!["ssh-ed25519 AAAA \"ann\"".to_owned()],
            user_data: Some("#cloud-config\npackages: [nginx]\n".to_owned()),
            network: Some("version: 2\n".repeat(5_000)),
            ..CloudInitSpec::default()
        };
        let vm_id = VmId(uuid::Uuid::from_u128(7));
        let made = || volume(&files(&spec, &"web".parse().unwrap(), vm_id, &[])).unwrap();
        let mut bytes = made();
        assert!(bytes == made(), "it differs from node to node");
        let read = |name: &str, bytes: &mut Vec<u8>| {
            let file_system = FileSystem::new(Cursor::new(bytes), FsOptions::new()).unwrap();
            assert_eq!(file_system.volume_label(), "CIDATA");
            let mut text = String::new();
            file_system.root_dir().open_file(name).unwrap().read_to_string(&mut text).unwrap();
            text
        };
        let about: serde_json::Value =
            serde_json::from_str(&read("meta-data", &mut bytes)).unwrap();
        assert_eq!(about["local-hostname"], "web");
        assert_eq!(about["public-keys"][0], spec.ssh_keys[0]);
        assert_eq!(Some(read("user-data", &mut bytes)), spec.user_data);
        assert_eq!(Some(read("network-config", &mut bytes)), spec.network);
    }

    #[test]
    fn what_is_not_written_takes_no_memory() {
        let text = "#cloud-config\n".to_owned();
        let volume = volume(&[("user-data", text)]).unwrap();
        let file = in_memory(&volume).unwrap();
        // In units of 512 bytes, whatever a block is (stat(2)). Where memory comes in huge pages, it is one of them.
        let taken = file.metadata().unwrap().blocks() * 512;
        assert!((1..=BYTES as u64 / 2).contains(&taken), "{taken} of {BYTES} bytes");
        let mut content = vec![0; BYTES];
        file.read_exact_at(&mut content, 0).unwrap();
        assert!(content == volume);
        assert_eq!(file.metadata().unwrap().len(), BYTES as u64);
    }
}
