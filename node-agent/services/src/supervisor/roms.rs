//! Finds the option ROMs of a Q35 machine on this node.

use std::path::{Path, PathBuf};

use proto::{BootDevice, NicModel, Reason, VmSpec};
use vm_process::PcLaunch;

use crate::storage::StorageError;

const SEABIOS: &str = "/usr/share/seabios";
/// Where Debian 12 and Debian 13 install iPXE's ROMs.
const IPXE: [&str; 2] = ["/usr/lib/ipxe/qemu", "/usr/share/qemu"];

/// The ROMs that `spec` needs. They are looked for beside the node's `bios` first.
pub(super) fn find(spec: &VmSpec, bios: &Path) -> Result<PcLaunch, StorageError> {
    let system = [SEABIOS].into_iter().chain(IPXE).map(Path::new);
    find_in(spec, &bios.parent().into_iter().chain(system).collect::<Vec<_>>())
}

fn find_in(spec: &VmSpec, directories: &[&Path]) -> Result<PcLaunch, StorageError> {
    let mut pc = PcLaunch::default();
    if !spec.is_pc() || spec.boot.kernel.is_some() {
        return Ok(pc);
    }
    let rom = |file: &str,
               package: &str,
               is_needed: bool|
     -> Result<Option<PathBuf>, StorageError> {
        let found = directories.iter().map(|it| it.join(file)).find(|path| path.is_file());
        if found.is_none() && is_needed {
            let cause = format!(
                "VM `{}` needs the option ROM {file}, which this node lacks: install the package \
                 {package}",
                spec.name
            );
            return Err(StorageError::refused(Reason::FailedPrecondition, cause));
        }
        Ok(found)
    };
    // OVMF has its own drivers for VGA and virtio-net.
    let uefi = spec.boot.uefi;
    if spec.has_display() && !uefi {
        pc.vga_rom = rom("vgabios-stdvga.bin", "seabios", spec.boot.firmware.is_none())?;
    }
    for (rank, device) in spec.boot_devices().into_iter().enumerate() {
        let BootDevice::Nic(index) = device else { continue };
        // A VM that only falls back to the network still starts without iPXE.
        let ipxe = |file: &str| rom(file, "ipxe-qemu", rank == 0);
        match (spec.model_of(&spec.nics[index]), uefi) {
            (NicModel::Virtio, true) => {}
            (NicModel::Virtio, false) => pc.virtio_net_rom = ipxe("pxe-virtio.rom")?,
            (NicModel::E1000, true) => pc.e1000_rom = ipxe("efi-e1000.rom")?,
            (NicModel::E1000, false) => pc.e1000_rom = ipxe("pxe-e1000.rom")?,
        }
    }
    Ok(pc)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_rom_stops_only_a_vm_that_depends_on_it() {
        let directory = tempfile::tempdir().unwrap();
        let find = |keys: &str| {
            let text = format!(
                "name = 'a'\nmemory = '1GiB'\n{keys}\n[[disks]]\nimage = 'p/a'\n\
                 [[nics]]\nnetwork = 'lan'\n"
            );
            find_in(&VmSpec::parse(&text).unwrap(), &[directory.path()])
        };
        assert_eq!(find("").unwrap(), PcLaunch::default());
        let error = find("os = 'bsd'").unwrap_err().to_string();
        assert!(error.contains("package seabios"), "{error}");
        let order = |order: &str| format!("os = 'bsd'\nboot = {{ uefi = true, order = {order} }}");
        assert_eq!(find(&order("['disk', 'nic']")).unwrap(), PcLaunch::default());
        let error = find(&order("['nic']")).unwrap_err().to_string();
        assert!(error.contains("package ipxe-qemu"), "{error}");
        let rom = directory.path().join("efi-e1000.rom");
        std::fs::write(&rom, "").unwrap();
        assert_eq!(find(&order("['nic']")).unwrap().e1000_rom, Some(rom));
    }
}
