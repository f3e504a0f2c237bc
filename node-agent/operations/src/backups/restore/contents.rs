//! Reads a backup's description from its repository. Everything here blocks.
//!
//! The content is untrusted: sizes are checked before data is read, and no name in it becomes a path.

use std::collections::BTreeMap;
use std::io::Read;

use proto::{VmId, VmSpec};

use crate::backups::dump::{Dumps, Stop, malformed};
use crate::backups::manifest::{DOCUMENT, FILES, FIREWALL, Folders, MANIFEST, Manifest};
use crate::failure::Failure;

const TEXT_MAX: u64 = 1 << 20;
const FILE_MAX: u64 = 4 << 30;
const DISK_MAX: u64 = 64 << 40;

/// A disk or a file in a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Part {
    /// With its index in the document.
    Disk(u32),
    File(&'static str),
}

/// What a backup holds.
#[derive(Debug, Clone)]
pub(super) struct Contents {
    pub(super) vm_id: VmId,
    pub(super) document: String,
    pub(super) spec: VmSpec,
    /// The VM's firewall document. It is checked when it is written.
    pub(super) firewall: Option<String>,
    /// The index and the size of each disk.
    pub(super) disks: Vec<(u32, u64)>,
    /// The disks that lack segments, by index. One that was left out has none.
    pub(super) sparse: BTreeMap<u32, Folders>,
    /// The name and the size of each file.
    pub(super) files: Vec<(String, u64)>,
}

impl Contents {
    pub(super) fn read(dumps: &Dumps) -> Result<Self, Failure> {
        let manifest = Manifest::parse(&read_text(dumps, MANIFEST)?).map_err(malformed)?;
        let document = String::from_utf8(read_text(dumps, DOCUMENT)?).map_err(malformed)?;
        let spec = VmSpec::parse(&document).map_err(|error| {
            malformed(format!("its VM document is invalid: {:.500}", error.to_string()))
        })?;
        let Manifest { mut label, files, mut gaps, .. } = manifest;
        gaps.sparse.extend(gaps.excluded.iter().map(|disk| (disk.index, Folders::new())));
        label.disks.extend(gaps.excluded);
        let has_rules = files.iter().any(|file| file.name == FIREWALL);
        let firewall = has_rules.then(|| read_text(dumps, FIREWALL)).transpose()?;
        let contents = Self {
            firewall: firewall.map(|text| String::from_utf8_lossy(&text).into_owned()),
            vm_id: VmId(label.vm_uuid.parse().map_err(|_| malformed("it has no valid VM ID"))?),
            spec: spec.get().clone(),
            document,
            sparse: gaps.sparse,
            disks: label.disks.iter().map(|disk| (disk.index, disk.size_bytes)).collect(),
            files: files.into_iter().map(|file| (file.name, file.size_bytes)).collect(),
        };
        let is_disk = |size: u64| (1..=DISK_MAX).contains(&size) && size.is_multiple_of(512);
        if let Some((index, size)) = contents.disks.iter().find(|(_, size)| !is_disk(*size)) {
            return Err(malformed(format!("disk {index} has the impossible size {size}")));
        }
        if contents.files.iter().any(|(_, size)| *size > FILE_MAX) {
            return Err(malformed("one of its files is larger than 4 GiB"));
        }
        Ok(contents)
    }

    pub(super) fn folders_of(&self, part: &Part) -> Option<&Folders> {
        let Part::Disk(index) = part else { return None };
        self.sparse.get(index)
    }

    /// Whether the backup has only the size of this disk.
    pub(super) fn excludes(&self, index: usize) -> bool {
        u32::try_from(index)
            .is_ok_and(|index| self.sparse.get(&index).is_some_and(Folders::is_empty))
    }

    pub(super) fn size_of(&self, part: &Part) -> Option<u64> {
        match part {
            Part::Disk(index) => self.disks.iter().find(|it| it.0 == *index).map(|it| it.1),
            Part::File(name) => self.files.iter().find(|it| it.0 == *name).map(|it| it.1),
        }
    }
}

fn read_text(dumps: &Dumps, name: &str) -> Result<Vec<u8>, Failure> {
    let mut text = Vec::new();
    dumps.read(&format!("/{FILES}/{name}"), &mut |output| {
        text.clear();
        output.take(TEXT_MAX + 1).read_to_end(&mut text).map_err(Stop::Read)?;
        if text.len() as u64 > TEXT_MAX {
            return Err(Stop::Refused(malformed(format!("{name} is larger than 1 MiB"))));
        }
        Ok(())
    })?;
    Ok(text)
}
