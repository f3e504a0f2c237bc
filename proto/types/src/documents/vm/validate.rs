//! The checks that span several keys of a VM document, and the type of a document that passed.

use super::VmSpec;
use crate::documents::parse::{Document, DocumentError, Faults, check, parse};

/// Disks, CD-ROMs, network cards and shares: slots of a VM's bus that its other devices leave, whatever it boots by.
const DEVICES_MAX: usize = 24;

/// A VM document that makes sense by itself: cannot be made any other way than by checking.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ValidatedVmSpec(VmSpec);

impl ValidatedVmSpec {
    /// The checked document.
    #[must_use]
    pub fn get(&self) -> &VmSpec {
        &self.0
    }
}

impl std::ops::Deref for ValidatedVmSpec {
    type Target = VmSpec;
    fn deref(&self) -> &VmSpec {
        &self.0
    }
}

impl VmSpec {
    /// Reads and checks a TOML document.
    ///
    /// # Errors
    /// Everything that is wrong, with line and column.
    pub fn parse(document: &str) -> Result<ValidatedVmSpec, DocumentError> {
        parse(document).map(ValidatedVmSpec)
    }

    /// Checks everything that can be checked without knowing the cluster.
    ///
    /// # Errors
    /// Everything that is wrong.
    pub fn validate(self) -> Result<ValidatedVmSpec, DocumentError> {
        check(&self)?;
        Ok(ValidatedVmSpec(self))
    }
}

impl Document for VmSpec {
    fn check_whole(&self, faults: &mut Faults) {
        if let Some(cpus_max) = self.cpus_max.filter(|cpus_max| *cpus_max < self.cpus) {
            faults.within("cpus_max", |faults| {
                faults.add(format!("`cpus_max` is {cpus_max}, less than `cpus`"));
            });
        }
        faults.within("boot", |faults| self.boot.check_whole(faults));
        self.check_cpu_flags(faults);
        self.check_hardware(faults);
        self.check_container(faults);
        let nothing = self.disks.is_empty() && self.cdroms.is_empty() && !self.boots_from_network();
        let has_kernel = self.boot.kernel.is_some() || self.container.is_some();
        if !has_kernel && self.boot.firmware.is_none() && nothing {
            faults.add(
                "there is nothing to boot: it needs a disk in [[disks]], an image in `cdroms`, or [boot] `kernel`",
            );
        }
        for (index, disk) in self.disks.iter().enumerate() {
            if self.disks[..index].iter().any(|other| other.image == disk.image) {
                faults.within("disks", |faults| {
                    faults.within(index, |faults| {
                        faults.within("image", |faults| {
                            faults.add(format!("disk `{}` is listed twice", disk.image));
                        });
                    });
                });
            }
        }
        if self.most_memory() < self.memory {
            faults.within("memory_max", |faults| {
                faults.add(format!("`memory_max` is less than `memory`, which is {}", self.memory));
            });
        }
        if self.disks.len() + self.cdroms.len() + self.nics.len() + self.shares.len() > DEVICES_MAX
        {
            faults.add(format!(
                "a VM can have at most {DEVICES_MAX} disks, CD-ROMs, NICs and shares in total"
            ));
        }
        self.check_shares(faults);
    }
}
