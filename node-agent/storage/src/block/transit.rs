//! Marks on the volumes that migrate with their VM between local block pools.
//!
//! A mark is a file in the pool's directory, so it needs nothing from the driver but a volume's ID.
//!
//! ```text
//!  target:  mark (incomplete) ─► create ─► fill ─► mark (complete) ─► commit ─► unmark
//!  source:                                                            commit ─► mark ─► delete
//! ```
//! Invariant: a volume that a migration has not filled has a durable mark that says so, for as long
//! as it exists. Only the receiving VM process can attach it.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use proto_internal::Reason;
use proto_types::DiskFormat;
use serde::{Deserialize, Serialize};

use super::attachments::Turn;
use super::{BlockPool, Hint, Role, User, activation};
use crate::directory::sync_folder;
use crate::driver::{Transfers, Volumes};
use crate::{Arrival, Creator, StorageError, Transit, space};

type Result<T> = std::result::Result<T, StorageError>;

/// Below the pool's directory. A mark has its volume's name.
const MARKS: &str = ".transit";

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Mark {
    volume: Subject,
    /// `None`: the migration is over, and the mark stays because the volume is incomplete.
    transit: Option<Transit>,
    incomplete: bool,
}

/// The one volume that a mark is about. A later volume of that name does not inherit it.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Subject {
    /// Known before the volume exists.
    Creator(Creator),
    Identity(String),
}

impl BlockPool {
    fn mark_path(&self, name: &str) -> PathBuf {
        self.files.path(MARKS).join(name)
    }

    /// The mark under this name, whichever volume it is about.
    fn read_mark(&self, name: &str) -> Result<Option<Mark>> {
        let path = self.mark_path(name);
        let read = fs::read(&path).and_then(|text| Ok(serde_json::from_slice::<Mark>(&text)?));
        match read {
            Ok(mark) => Ok(Some(mark)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(StorageError::io("reading", path)(error)),
        }
    }

    /// The mark of the volume that has this name now.
    fn present_mark(&self, name: &str) -> Result<Option<Mark>> {
        let Some(mark) = self.read_mark(name)? else { return Ok(None) };
        // An inactive pool may list no volumes.
        activation::activate(&self.context)?;
        let is_its = self.identity(name)?.is_some_and(|id| match &mark.volume {
            Subject::Creator(creator) => creator.owns(&id),
            Subject::Identity(identity) => *identity == id,
        });
        Ok(is_its.then_some(mark))
    }

    fn write_mark(&self, name: &str, mark: &Mark) -> Result<()> {
        let (directory, path) = (self.files.path(MARKS), self.mark_path(name));
        let draft = directory.join(format!(".{name}"));
        let write = || -> io::Result<()> {
            if !directory.is_dir() {
                fs::create_dir_all(&directory)?;
                File::open(Path::new(&self.context.spec.path))?.sync_all()?;
            }
            let mut file = File::create(&draft)?;
            file.write_all(&serde_json::to_vec(mark)?)?;
            file.sync_all()?;
            fs::rename(&draft, &path)
        };
        write().map_err(StorageError::io("writing", &path))?;
        sync_folder(&directory)
    }

    /// Idempotent.
    pub(super) fn remove_mark(&self, name: &str) -> Result<()> {
        let path = self.mark_path(name);
        match fs::remove_file(&path) {
            Ok(()) => sync_folder(&self.files.path(MARKS)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            Err(error) => Err(StorageError::io("deleting", path)(error)),
        }
    }

    /// Refuses a volume that a migration did not fill, except to that migration.
    pub(super) fn check_complete(&self, name: &str, user: &User) -> Result<()> {
        if user.role == Role::Incoming || !self.present_mark(name)?.is_some_and(|it| it.incomplete)
        {
            return Ok(());
        }
        let message = format!(
            "disk `{}` on this node is an incomplete copy from an interrupted migration: use the \
             disk on the node that the VM came from, or restore a backup",
            self.context.reference(name)
        );
        Err(StorageError::refused(Reason::ImageUnusable, message))
    }

    /// Whether an earlier migration has left a volume of this name. Refuses any other image.
    fn is_left_over(&self, name: &str, transit: Transit) -> Result<bool> {
        if self.identity(name)?.is_none() {
            return Ok(false);
        }
        // As for a file: a complete copy of an earlier generation may be all that is left of a disk.
        let is_recent = |left: Transit| {
            left.vm_id == transit.vm_id && transit.generation <= left.generation.next()
        };
        if self
            .present_mark(name)?
            .is_some_and(|it| it.incomplete || it.transit.is_some_and(is_recent))
        {
            return Ok(true);
        }
        let remedy = match self.driver.delete_command(name)? {
            Some(command) => format!("run `{command}` on the target, which deletes it permanently"),
            None => format!("delete {} on the target", self.files.path(name).display()),
        };
        let message = format!(
            "disk `{}` cannot be copied to the target node, which has an older or unrelated image of \
             that name: if nothing needs that image, {remedy}",
            self.context.reference(name)
        );
        Err(StorageError::refused(Reason::ImageExists, message))
    }

    /// Also returns whether a volume is to be replaced.
    fn check_target(&self, name: &str, arrival: Arrival<'_>, transit: Transit) -> Result<bool> {
        self.check_name(name)?;
        if arrival.format != DiskFormat::Raw {
            let message = format!(
                "disk `{}` is a volume, which is always raw: migrate the VM without --disk-format",
                arrival.image
            );
            return Err(StorageError::refused(Reason::UnsupportedByPool, message));
        }
        if self.context.spec.nodes.is_some() && !self.context.is_served_here()? {
            let pool = &self.context.name;
            let message =
                format!("this node is not one of the nodes of pool `{pool}`: choose another node");
            return Err(StorageError::refused(Reason::NoPlacement, message));
        }
        activation::activate(&self.context)?;
        self.is_left_over(name, transit)
    }

    /// The pool's guests must not be paused for the new data.
    fn check_room(&self, arrival: Arrival<'_>, freed_bytes: u64) -> Result<()> {
        let usage = self.driver.usage()?;
        let kept_bytes = space::watermark_bytes(usage.capacity_bytes) / 4 * 5;
        let free_bytes = usage.free_bytes.saturating_add(freed_bytes);
        if free_bytes.saturating_sub(kept_bytes) > arrival.used_bytes {
            return Ok(());
        }
        let message = format!(
            "disk `{}` does not fit on this node: the VM needs {} MiB of the pool, which has {} MiB \
             free and keeps {} MiB for running VMs; free some space or choose another node",
            arrival.image,
            arrival.used_bytes.div_ceil(1 << 20),
            free_bytes >> 20,
            kept_bytes >> 20
        );
        Err(StorageError::refused(Reason::StorageFull, message))
    }
}

impl Transfers for BlockPool {
    fn check_arrival(&self, name: &str, arrival: Arrival<'_>, transit: Transit) -> Result<()> {
        let replaces = self.check_target(name, arrival, transit)?;
        let freed_bytes = if replaces { self.driver.allocated_bytes(name)? } else { None };
        self.check_room(arrival, freed_bytes.unwrap_or(0))
    }

    fn make_arrival(&self, name: &str, arrival: Arrival<'_>, transit: Transit) -> Result<PathBuf> {
        let turn = Turn::of_volume(&self.context, name)?;
        if self.check_target(name, arrival, transit)? {
            self.delete_volume(&turn, name)?;
        }
        self.check_room(arrival, 0)?;
        let creator = Creator::of(&uuid::Uuid::new_v4().to_string());
        let volume = Subject::Creator(creator);
        self.write_mark(name, &Mark { volume, transit: Some(transit), incomplete: true })?;
        let data_bytes = Some(arrival.used_bytes);
        let hint = Hint { creator: Some(creator), data_bytes, ..self.hint.clone() };
        self.driver.stage(name, arrival.size_bytes, &hint)?.commit()?;
        Ok(self.placeholder(name))
    }

    /// Asks the driver nothing: the guest is paused meanwhile.
    fn complete_arrival(&self, name: &str, transit: Transit) -> Result<()> {
        self.check_name(name)?;
        let _turn = Turn::of_volume(&self.context, name)?;
        let Some(mark) = self.read_mark(name)?.filter(|it| it.transit == Some(transit)) else {
            let image = self.context.reference(name);
            let message = format!("disk `{image}` is not being migrated to this node");
            return Err(StorageError::refused(Reason::WrongState, message));
        };
        self.write_mark(name, &Mark { incomplete: false, ..mark })
    }

    fn mark(&self, name: &str, transit: Option<Transit>) -> Result<()> {
        self.check_name(name)?;
        let _turn = Turn::of_volume(&self.context, name)?;
        let incomplete = self.present_mark(name)?.is_some_and(|it| it.incomplete);
        if transit.is_none() && !incomplete {
            return self.remove_mark(name);
        }
        let identity = self.identity(name)?.ok_or_else(|| self.files.missing(name))?;
        self.write_mark(name, &Mark { volume: Subject::Identity(identity), transit, incomplete })
    }

    fn delete_marked(&self, name: &str, transit: Transit) -> Result<()> {
        self.check_name(name)?;
        let turn = Turn::of_volume(&self.context, name)?;
        match self.present_mark(name)? {
            Some(mark) if mark.transit == Some(transit) => self.delete_volume(&turn, name),
            Some(_) => Ok(()),
            None => self.remove_mark(name),
        }
    }

    /// Also lists marks whose volume is gone, so that they are removed.
    fn marked(&self) -> Vec<(String, Transit)> {
        let entries = fs::read_dir(self.files.path(MARKS)).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        let marked = |name: String| {
            let transit = self.read_mark(&name).ok()??.transit?;
            Some((self.context.reference(&name), transit))
        };
        names.filter(|name| !name.starts_with('.')).filter_map(marked).collect()
    }
}
