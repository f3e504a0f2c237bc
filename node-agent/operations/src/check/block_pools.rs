//! Checks that this node has the programs and kernel modules that a block pool needs.

use proto::documents::PoolSpec;
use proto::record::PoolKind;

use super::Finding;
use crate::storage::block::{Program, load_module};
use crate::storage::file_system;

/// A program, its Debian package, and the kernel module that goes with it.
type Need = (&'static str, &'static str, &'static str);

const DRBD: Need = ("drbdmeta", "drbd-utils", "drbd");
const WIREGUARD: Need = ("wg", "wireguard-tools", "wireguard");
const CEPH: Need = ("rbd", "ceph-common", "rbd");
const LVM: Need = ("lvm", "lvm2", "dm_mod");
const THIN: Need = ("thin_check", "thin-provisioning-tools", "dm_thin_pool");
const ISCSI: Need = ("iscsiadm", "open-iscsi", "iscsi_tcp");

fn needs(spec: &PoolSpec) -> Vec<Need> {
    let replicated = spec.kind == PoolKind::Replicated;
    let all = [
        (DRBD, replicated),
        (WIREGUARD, replicated && spec.encrypts()),
        (CEPH, spec.kind == PoolKind::Rbd),
        (LVM, spec.vg.is_some()),
        (THIN, spec.thin_pool.is_some() || (replicated && spec.is_thin())),
        (ISCSI, spec.portal.is_some()),
    ];
    all.into_iter().filter_map(|(need, applies)| applies.then_some(need)).collect()
}

/// One finding for each missing package or module. Blocks.
pub(super) fn missing(spec: &PoolSpec) -> Vec<Finding> {
    needs(spec).into_iter().filter_map(lacking).collect()
}

/// Warns of a file system that serves the files of a replicated pool poorly. Blocks.
pub(super) fn file_system_warning(spec: &PoolSpec) -> Option<Finding> {
    if spec.kind != PoolKind::Replicated || spec.vg.is_some() {
        return None;
    }
    let (cause, remedy) = file_system::drawback(spec.path.as_ref())?;
    Some(Finding::warning(cause, remedy))
}

fn lacking((program, package, module): Need) -> Option<Finding> {
    if Program::new(program, package).find().is_none() {
        let found = format!("the program `{program}` is missing");
        // drbd-utils recommends a mail server.
        let remedy = format!("apt install --no-install-recommends {package}");
        return Some(Finding::failed(found, remedy));
    }
    load_module(module).is_err().then(|| {
        let found = format!("the kernel module `{module}` cannot be loaded");
        Finding::failed(found, "apt install linux-image-amd64, and boot that kernel")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_needs_only_the_packages_that_its_keys_call_for() {
        let packages = |keys: &str| {
            let spec: PoolSpec = toml::from_str(&format!("path = '/a'\n{keys}")).unwrap();
            needs(&spec).iter().map(|need| need.1).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(packages("kind = 'local-dir'"), "");
        assert_eq!(packages("kind = 'replicated'"), "drbd-utils wireguard-tools");
        assert_eq!(packages("kind = 'replicated'\nencrypt = false\nvg = 'a'"), "drbd-utils lvm2");
        assert!(packages("kind = 'replicated'\nthin = true").ends_with(" thin-provisioning-tools"));
        assert_eq!(packages("kind = 'lvm'\nvg = 'a'\nportal = 'b'"), "lvm2 open-iscsi");
    }

    #[test]
    fn a_missing_program_names_its_package() {
        let finding = lacking(("no-such-program", "some-tools", "unused")).unwrap();
        assert_eq!(finding.remedy, "apt install --no-install-recommends some-tools");
    }
}
