//! Makes the disks of a Proxmox container, from its backup, from tar archives or from ext4 images.
//! Only a helper VM unpacks the archives. Everything here blocks.

use std::collections::BTreeMap;
use std::io::Read;
use std::os::unix::fs::FileExt;

use proto::Reason;
use proto_guest::helper;
use vm_import::{Image, Plan, Source, plan_container_backup};

use super::source::Reader;
use super::store::Contents;
use crate::failure::Failure;
use crate::images::{Destination, Files, Packed, Staged, Unpacker, decompressed, shown};

/// So much of a backup has its configuration in it. The rest is sent once nothing blocks the import.
const START_BYTES: u64 = 4 << 20;
/// The place and the value of `s_magic` in the superblock.
const EXT4_MAGIC: (u64, [u8; 2]) = (1080, [0x53, 0xef]);
const LARGER: &str = "pass a larger --disk-size KEY=SIZE or --max-size";

impl Reader<'_> {
    fn unpacker(&self) -> Result<Unpacker<'_>, Failure> {
        let supervisor = &self.import.vms.supervisor;
        supervisor.check_helper()?;
        Ok(Unpacker { supervisor, destination: self.destination, progress: self.progress })
    }

    /// Plans the import of a backup, which may be compressed, and receives it.
    pub(super) fn container_backup(
        &self,
        mut archive: impl Read,
        size_bytes: Option<u64>,
    ) -> Result<(Plan, Contents), Failure> {
        let unpacker = self.unpacker()?;
        let mut packed = Packed::new(&self.options.file_name, self.destination)?;
        packed.append(&mut archive.by_ref().take(START_BYTES), size_bytes, self.progress)?;
        let (config, firewall) = unpacker.inspect(&packed)?;
        let plan = plan_container_backup(&config, firewall.as_deref(), &self.options, self.level());
        let plan = self.reviewed(plan)?;
        if self.stops_at(&plan) {
            return Ok((plan, Contents::default()));
        }
        packed.append(&mut archive, size_bytes, self.progress)?;
        Ok((plan, Contents { backup: Some(packed), ..Contents::default() }))
    }

    /// The disks of the volumes that are in the backup, by their keys.
    pub(super) fn unpack_backup(
        &self,
        plan: &Plan,
        backup: &Packed,
    ) -> Result<BTreeMap<String, Staged>, Failure> {
        let (mut keys, mut mounts) = (Vec::new(), Vec::new());
        // A container's images are its disks, in the same order.
        for (image, disk) in plan.images.iter().zip(&plan.spec.disks) {
            if image.source == Source::CONTAINER_BACKUP {
                keys.push(image.key.clone());
                let path = disk.mount.as_deref().unwrap_or_default();
                mounts.push((path, image.capacity_bytes.unwrap_or(0)));
            }
        }
        let disks =
            self.unpack(backup, helper::Source::Backup { archive: backup.archive()? }, &mounts)?;
        Ok(keys.into_iter().zip(disks).collect())
    }

    fn unpack(
        &self,
        packed: &Packed,
        source: helper::Source,
        mounts: &[(&str, u64)],
    ) -> Result<Vec<Staged>, Failure> {
        let total_bytes = mounts.iter().map(|(_, size)| *size).fold(0, u64::saturating_add);
        let max_bytes = self.import.header.max_bytes.unwrap_or(total_bytes);
        self.unpacker()?.unpack(packed, source, mounts, (max_bytes, LARGER))
    }

    /// The raw disk of a volume that is in a file of its own.
    pub(super) fn read_volume(
        &self,
        destination: &Destination,
        image: &Image,
        contents: &Contents,
        files: &mut dyn Files,
    ) -> Result<Staged, Failure> {
        let key = &image.key;
        let name =
            contents.found.get(key).cloned().or_else(|| self.names(key, &image.source).pop());
        let name =
            name.ok_or_else(|| Failure::internal(format!("the content of `{key}` is missing")))?;
        if self.options.gives_archive(key) {
            return self.read_archive(image, &name, files);
        }
        let mut input = files.open(&name)?;
        if !image.raw {
            input = decompressed(input, self.import.header.max_bytes)?;
        }
        let (staged, mut magic) = (destination.receive(input, self.progress)?, [0; 2]);
        if staged.file().read_exact_at(&mut magic, EXT4_MAGIC.0).is_ok() && magic == EXT4_MAGIC.1 {
            return Ok(staged);
        }
        let cause = format!("`{}` is not a raw image of an ext4 file system", shown(&name));
        Err(Failure::new(Reason::InvalidArgument, cause).with_remedy(format!(
            "give such an image, or an archive whose name has .tar, with --disk {key}=PATH"
        )))
    }

    fn read_archive(
        &self,
        image: &Image,
        name: &str,
        files: &mut dyn Files,
    ) -> Result<Staged, Failure> {
        self.import.vms.supervisor.check_helper()?;
        let (mut input, mut packed) = (files.open(name)?, Packed::new(name, self.destination)?);
        let size_bytes = input.size_bytes;
        packed.append(&mut input, size_bytes, self.progress)?;
        let archive = packed.archive()?;
        let source = match image.key.as_str() {
            "rootfs" => helper::Source::Backup { archive },
            _ => helper::Source::Files { archive },
        };
        let mut disks =
            self.unpack(&packed, source, &[("/", image.capacity_bytes.unwrap_or(0))])?;
        disks.pop().ok_or_else(|| Failure::internal("no disk was made"))
    }
}
