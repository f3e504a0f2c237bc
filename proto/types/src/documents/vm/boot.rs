//! How a VM boots.

use crate::documents::parse::Faults;
use crate::documents::pc::boot_entry;
use crate::parse_image;
use crate::schema::table;

/// Longest kernel command line, bytes without the closing NUL.
pub const CMDLINE_MAX: usize = 2047;

table! {
    /// Boot settings: a Linux kernel or a custom flat PC firmware image. With neither, the node's
    /// firmware (SeaBIOS or OVMF) starts the boot loader on the first disk. Files are named
    /// `pool/image`.
    #[derive(Default)]
    pub struct BootSpec {
        /// Kernel image for direct kernel boot: a bzImage, or an ELF kernel with a PVH note.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        kernel: Option<String>, otherwise "none",
            where "pool/name, with a-z, A-Z, 0-9, ., _ and - in the name" => |image| is_image(image);
        /// Initial RAM file system (initramfs). Requires `kernel`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        initrd: Option<String>, otherwise "none",
            where "pool/name, with a-z, A-Z, 0-9, ., _ and - in the name" => |image| is_image(image);
        /// Kernel command line. Requires `kernel`.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        cmdline: String, default "\"\"", where "at most 2047 bytes, no NUL" => |line| {
            line.len() <= CMDLINE_MAX && !line.contains('\0')
        };
        /// Custom flat PC firmware image, mapped so that it ends at 4 GiB. Cannot be combined with
        /// `kernel`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        firmware: Option<String>, otherwise "the node's firmware, unless `kernel` is set",
            where "pool/name, with a-z, A-Z, 0-9, ., _ and - in the name" => |image| is_image(image);
        /// Boot with UEFI firmware instead of a BIOS. The firmware follows its boot entries, and
        /// falls back to EFI/BOOT/BOOTX64.EFI on the first disk's EFI system partition. Boot
        /// entries and settings are stored in the image NAME.efivars, in the same pool as the first
        /// disk. Cannot be combined with `kernel` or `firmware`.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        uefi: bool, default "false";
        /// Devices to boot from, in order, for example `["cdrom", "disk1", "nic0"]`. A number
        /// selects one device, counted from 0; without a number, all devices of that kind are
        /// tried. A NIC boots by PXE. Entries for missing devices are skipped. Needs a Q35 machine.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        order: Vec<String>, default "[]",
            where "at most 32 entries: disk, cdrom or nic, each with an optional number" => |order| {
                order.len() <= 32 && order.iter().all(|entry| boot_entry(entry).is_some())
            };
        /// Name of the image with the UEFI variables, in the pool of the first disk. `vm rename`
        /// sets it, so that the VM keeps its boot entries. A TPM's state has the same name, with
        /// `.tpm` in place of `.efivars`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        variables: Option<String>, otherwise "NAME.efivars",
            where "an image name without the pool" => |name| {
                name.as_ref().is_none_or(|name| parse_image(&format!("pool/{name}")).is_ok())
            };
    }
}

impl BootSpec {
    pub(super) fn check_whole(&self, faults: &mut Faults) {
        if self.kernel.is_none() {
            let given = [("initrd", self.initrd.is_some()), ("cmdline", !self.cmdline.is_empty())];
            for (key, _) in given.into_iter().filter(|(_, given)| *given) {
                faults.within(key, |faults| faults.add(format!("`{key}` needs `kernel`")));
            }
        } else if self.firmware.is_some() {
            faults.add("[boot] has either `kernel` or `firmware`, not both");
        }
        if self.uefi && (self.kernel.is_some() || self.firmware.is_some()) {
            faults.within("uefi", |faults| {
                faults.add(
                    "`uefi` boots from the VM's disk: do not combine it with `kernel` or \
                        `firmware`",
                );
            });
        }
    }
}

fn is_image(reference: &Option<String>) -> bool {
    reference.as_deref().is_none_or(|reference| parse_image(reference).is_ok())
}
