//! Reads the VM definitions and archives of other hypervisors, and writes OVA files.
//!
//! | Source | Contents |
//! | --- | --- |
//! | `plan.rs`, `report.rs` | the input and the result of planning an import |
//! | `draft/` | turns the settings that a parser found into a [`Plan`] |
//! | `proxmox/`, `ovf/`, `vmx.rs`, `libvirt/` | one parser for each kind of definition |
//! | `vma.rs`, `ova.rs`, `xva/`, `manifest.rs` | streaming readers of archives, and their checksums |
//! | `xen.rs` | Xen's settings |
//! | `vsphere.rs` | the SOAP messages of an ESXi host |
//! | `vmdk.rs` | the text descriptor of a VMware disk |
//! | `export.rs` | the OVF and OVA writer |
//! | `text.rs`, `xml.rs` | encodings and XML |
//!
//! Invariants: there is no I/O but through `Read` and `Write`. No input causes a panic, and memory
//! does not grow with a disk. A setting that a parser does not know appears in the [`Report`].

#![forbid(unsafe_code)]

mod draft;
mod error;
mod export;
mod libvirt;
mod manifest;
mod ova;
mod ovf;
mod plan;
mod proxmox;
mod report;
#[cfg(test)]
mod test_support;
mod text;
mod vma;
pub mod vmdk;
mod vmx;
pub mod vsphere;
mod xen;
mod xml;
mod xva;

use proto_types::Level;

pub use error::Error;
pub use export::{ExportFile, write_ova};
pub use manifest::Manifest;
pub use ova::{Member, OvaReader};
pub use plan::{
    Format, Image, ImageKind, Location, Options, Plan, Snippet, Source, is_container_backup,
};
pub use proxmox::guest::plan_proxmox_guest;
pub use report::{Report, Setting};
pub use vma::VmaReader;
pub use vmx::disks_elsewhere;
pub use xva::{XvaChecksums, XvaReader, is_xva};

/// The largest VM definition that is read, in bytes.
pub const DEFINITION_MAX: usize = 4 << 20;

/// Plans the import of a Proxmox configuration, an OVF descriptor, a VMX file or libvirt XML.
///
/// # Errors
/// The definition is too large, malformed or of another kind. A setting that cannot be imported is
/// not an error: it is in [`Report::blocking`].
pub fn plan(definition: &[u8], options: &Options) -> Result<Plan, Error> {
    plan_at(definition, options, Level(1))
}

/// As [`plan()`], which leaves out what needs feature level 2, for a cluster at `level`.
///
/// # Errors
/// Those of [`plan()`].
pub fn plan_at(definition: &[u8], options: &Options, level: Level) -> Result<Plan, Error> {
    if definition.len() > DEFINITION_MAX {
        return Err(Error::TooLarge);
    }
    let text = text::decode_declared(definition);
    let mut draft = match Format::detect(definition) {
        Some(Format::Proxmox) => return proxmox::read(&text, options, None)?.finish(level),
        Some(Format::Ovf) => ovf::read(&text, options)?,
        Some(Format::Vmx) => vmx::read(&text, options)?,
        Some(Format::Libvirt) => libvirt::read(&text, options)?,
        Some(Format::Vma | Format::Ova) | None => return Err(Error::UnknownFormat),
    };
    draft.without_storages();
    draft.finish(level)
}

/// Plans the import of a Proxmox container backup, from its `pct.conf` and `pct.fw`.
///
/// # Errors
/// Those of [`plan()`].
pub fn plan_container_backup(
    config: &str,
    firewall: Option<&str>,
    options: &Options,
    level: Level,
) -> Result<Plan, Error> {
    if config.len().max(firewall.map_or(0, str::len)) > DEFINITION_MAX {
        return Err(Error::TooLarge);
    }
    proxmox::read_container_backup(config, firewall, options, level)?.finish(level)
}
