//! What a disk move changes. Pure.

use proto::record::PoolRecord;
use proto::v1::MoveDiskRequest;
use proto::{DiskFormat, DiskSpec, Name, Reason, parse_image};

use super::{edit_disk, find_disk, replace};
use crate::failure::Failure;
use crate::storage::check_sharing;
use crate::vms::copying::parse;

/// The move of one disk.
#[derive(Debug, Clone)]
pub(super) struct Plan {
    vm: Name,
    /// The pool that it moves to.
    pub(super) pool: PoolRecord,
    pub(super) from: DiskSpec,
    pub(super) to: DiskSpec,
    /// The UEFI variables and the TPM state before and after, if they follow the disk.
    pub(super) variables: Vec<(String, String)>,
}

impl Plan {
    pub(super) fn new(
        vm: &Name,
        document: &str,
        request: &MoveDiskRequest,
        pool: PoolRecord,
    ) -> Result<Self, Failure> {
        let spec = parse(vm, document)?;
        let from = find_disk(&spec, &request.disk)?.clone();
        let old_name = from.image.split_once('/').map_or("", |(_, name)| name);
        let name = if request.name.is_empty() { old_name } else { request.name.as_str() };
        let image = format!("{}/{name}", pool.name);
        parse_image(&image).map_err(|error| Failure::new(Reason::InvalidArgument, error))?;
        if image == from.image {
            let cause = format!("disk `{image}` is already in pool `{}`", pool.name);
            return Err(Failure::new(Reason::InvalidArgument, cause)
                .with_remedy("choose another pool, or another name with `--name`"));
        }
        let format = if pool.kind.holds_qcow2() { from.format } else { DiskFormat::Raw };
        let to = DiskSpec { image, format, ..from.clone() };
        let mut plan = Self { vm: vm.clone(), pool, from, to, variables: Vec::new() };
        plan.variables = plan.apply(document)?.1;
        Ok(plan)
    }

    /// The images before and after: the disk's, then those of the variables.
    pub(super) fn images(&self) -> Vec<(String, String)> {
        let mut images = vec![(self.from.image.clone(), self.to.image.clone())];
        images.extend(self.variables.clone());
        images
    }

    /// The VM's document after the move. It may have been edited since the move began, in ways that do not matter to it.
    pub(super) fn document(&self, present: &str) -> Result<String, Failure> {
        let (text, variables) = self.apply(present)?;
        let is_same = |disk: &DiskSpec| {
            disk.image == self.from.image
                && (disk.format, disk.size, disk.readonly)
                    == (self.from.format, self.from.size, false)
        };
        if variables != self.variables || !parse(&self.vm, present)?.disks.iter().any(is_same) {
            let cause = format!("the disks of VM `{}` were changed during the move", self.vm);
            return Err(Failure::new(Reason::Conflict, cause).with_remedy("try again"));
        }
        Ok(text)
    }

    fn apply(&self, present: &str) -> Result<(String, Vec<(String, String)>), Failure> {
        let (text, after) = edit_disk(&self.vm, present, &self.from.image, |disk| {
            replace(disk, "image", &self.to.image);
            if self.to.format != self.from.format {
                replace(disk, "format", "raw");
            }
        })?;
        if after.ha.enabled && !self.pool.kind.capabilities().shared {
            let (vm, pool) = (&self.vm, &self.pool.name);
            let cause =
                format!("VM `{vm}` is highly available, but pool `{pool}` is local to each node");
            return Err(Failure::new(Reason::SharedStorageRequired, cause)
                .with_remedy("choose a shared pool, or set [ha] enabled = false"));
        }
        if after.ha.enabled && !self.pool.kind.takes_ha_writes() {
            let (vm, pool) = (&self.vm, &self.pool.name);
            let cause = format!(
                "VM `{vm}` is highly available, but pool `{pool}` cannot fence a failed node"
            );
            return Err(Failure::new(Reason::UnsupportedByPool, cause)
                .with_remedy("choose another pool, or set [ha] enabled = false"));
        }
        check_sharing(&after, std::iter::empty())
            .map_err(|error| Failure::new(Reason::InUse, error))?;
        let state = parse(&self.vm, present)?.state_images().into_iter().zip(after.state_images());
        Ok((text, state.filter(|(before, after)| before != after).collect()))
    }
}

#[cfg(test)]
mod tests {
    use proto::record::PoolKind;

    use super::*;

    const DOCUMENT: &str = "name = \"web\"\nmemory = \"64MiB\"\nboot.uefi = true\n\n\
        [[disks]]\nimage = \"old/root\" # system\nformat = \"qcow2\"\n\n[[disks]]\nimage = \"old/data\"\n";

    fn plan(document: &str, disk: &str, kind: PoolKind) -> Result<Plan, Failure> {
        let pool = PoolRecord { name: "new".parse().unwrap(), kind, path: "/new".to_owned() };
        let request = MoveDiskRequest { disk: disk.to_owned(), ..MoveDiskRequest::default() };
        Plan::new(&"web".parse().unwrap(), document, &request, pool)
    }

    #[test]
    fn qcow2_becomes_raw_only_in_a_block_pool() {
        let renamed = DOCUMENT.replace("old/root", "new/root");
        let after = |kind| plan(DOCUMENT, "root", kind).unwrap().document(DOCUMENT).unwrap();
        assert_eq!(after(PoolKind::SharedDir), renamed);
        assert_eq!(after(PoolKind::Replicated), renamed.replace("qcow2", "raw"));
    }

    #[test]
    fn a_disk_moves_to_smb_as_raw_and_only_without_ha() {
        assert_eq!(plan(DOCUMENT, "root", PoolKind::Smb).unwrap().to.format, DiskFormat::Raw);
        let with_ha = format!("{DOCUMENT}[ha]\nenabled = true\n");
        for kind in [PoolKind::Smb, PoolKind::Cephfs] {
            let refused = plan(&with_ha, "root", kind).err().map(|failure| failure.reason());
            assert_eq!(refused, Some(Reason::UnsupportedByPool));
        }
    }

    #[test]
    fn the_variables_follow_the_first_disk() {
        let variables = |disk| plan(DOCUMENT, disk, PoolKind::SharedDir).unwrap().variables;
        assert_eq!(variables("0"), [("old/web.efivars".to_owned(), "new/web.efivars".to_owned())]);
        assert!(variables("1").is_empty());
    }

    #[test]
    fn edits_during_the_move_are_kept_or_end_it() {
        let plan = plan(DOCUMENT, "data", PoolKind::LocalDir).unwrap();
        let limited = format!("{DOCUMENT}iops = 50\n");
        assert_eq!(plan.document(&limited).unwrap(), limited.replace("old/data", "new/data"));
        let reason = |document: String| plan.document(&document).unwrap_err().reason();
        assert_eq!(
            reason(format!("{DOCUMENT}[ha]\nenabled = true\n")),
            Reason::SharedStorageRequired
        );
        assert_eq!(reason(format!("{DOCUMENT}readonly = true\n")), Reason::Conflict);
        assert_eq!(reason(DOCUMENT.replace("old/data", "old/other")), Reason::Conflict);
    }
}
