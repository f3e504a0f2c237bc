//! Writes an OVA as a stream: the descriptor, the files, then the manifest.

mod descriptor;
#[cfg(test)]
mod tests;

use std::io::{self, Read, Write};

use proto_types::VmSpec;
use tar::{EntryType, Header};

use crate::Error;
use crate::manifest::Hasher;

/// The content of one of a VM's images, ready to be packed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExportFile {
    /// The image as the document names it: `pool/name`.
    pub image: String,
    /// The length of the file. For a disk that is a streamOptimized VMDK.
    pub size_bytes: u64,
    /// The size of a disk as its guest sees it.
    pub capacity_bytes: u64,
}

/// Writes a VM as an OVA. `files` must have each disk, and may have the CD-ROMs, the boot files and
/// the UEFI variables. `open` is called once for each, in order.
///
/// # Errors
/// A disk is missing, a file has another length than stated, or reading or writing fails.
pub fn write_ova<R: Read>(
    mut out: impl Write,
    spec: &VmSpec,
    files: &[ExportFile],
    mut open: impl FnMut(&ExportFile) -> io::Result<R>,
) -> Result<(), Error> {
    // A ustar header holds 100 bytes of a name, and a VM's name has at most 63.
    let name = |(index, file): (usize, &ExportFile)| {
        if let Some(disk) = spec.disks.iter().position(|disk| disk.image == file.image) {
            format!("{}-disk{}.vmdk", spec.name, disk + 1)
        } else if spec.cdroms.contains(&file.image) {
            format!("{}-file{}.iso", spec.name, index + 1)
        } else {
            format!("{}-file{}.bin", spec.name, index + 1)
        }
    };
    let names: Vec<String> = files.iter().enumerate().map(name).collect();
    let ovf = descriptor::write(spec, files, &names)?;
    let mut manifest =
        append(&mut out, &format!("{}.ovf", spec.name), ovf.len() as u64, ovf.as_bytes())?;
    for (file, name) in files.iter().zip(&names) {
        manifest += &append(&mut out, name, file.size_bytes, open(file).map_err(Error::Io)?)?;
    }
    append(&mut out, &format!("{}.mf", spec.name), manifest.len() as u64, manifest.as_bytes())?;
    out.write_all(&[0; 1024])?;
    Ok(out.flush()?)
}

/// Returns the file's line of the manifest.
fn append(
    out: &mut impl Write,
    name: &str,
    size_bytes: u64,
    mut content: impl Read,
) -> Result<String, Error> {
    let mut header = Header::new_ustar();
    header.set_path(name)?;
    header.set_entry_type(EntryType::Regular);
    header.set_size(size_bytes);
    header.set_mode(0o600);
    header.set_uid(0);
    header.set_gid(0);
    header.set_cksum();
    out.write_all(header.as_bytes())?;
    let (mut hasher, mut buffer, mut written) = (Hasher::sha256(), Vec::new(), 0u64);
    while content.by_ref().take(1 << 20).read_to_end(&mut buffer).map_err(Error::Io)? > 0 {
        hasher.update(&buffer);
        out.write_all(&buffer)?;
        written += buffer.len() as u64;
        buffer.clear();
    }
    if written != size_bytes {
        return Err(Error::invalid(format!(
            "`{name}` has {written} bytes instead of {size_bytes}"
        )));
    }
    io::copy(&mut io::repeat(0).take((512 - size_bytes % 512) % 512), out)?;
    Ok(format!("SHA256({name})= {}\n", hasher.finish().concat()))
}
