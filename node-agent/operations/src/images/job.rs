//! The steps that all formats share: copying into staged files, and fetching a sibling file.

use std::io::{self, Read};

use proto::Reason;
use ring::digest::{Context, SHA256};

use super::compression::too_large;
use super::input::{invalid, shown};
use super::{Files, Input, Progress, Staged, io_failure};
use crate::failure::Failure;
use crate::storage::Pool;
use crate::storage::block::VolumeTarget;

/// The largest file or disk.
pub(super) const SIZE_MAX: u64 = 64 << 40;
/// Parents of a disk.
pub(super) const CHAIN_MAX: usize = 32;
const PIECE: u64 = 1 << 20;
/// A smaller file is not worth a volume of its own.
const VOLUME_MIN_BYTES: u64 = 16 << 20;
/// Hashing holes takes as long as hashing data. Beyond this, only a requested checksum is computed.
const HASHED_HOLES_MAX: u64 = 4 << 30;

/// Whether a copy computes the SHA-256 of its input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Hashing {
    Never,
    IfCheap,
    Always,
}

/// One import.
#[derive(Debug, Clone, Copy)]
pub(super) struct Job<'a> {
    pub(super) pool: &'a Pool,
    pub(super) progress: &'a Progress,
    /// The volume that the image becomes. Large intermediate files are then volumes too.
    pub(super) volume: Option<&'a VolumeTarget>,
    /// The source is known to be a raw disk.
    pub(super) is_raw: bool,
}

impl Job<'_> {
    pub(super) fn stage(self) -> Result<Staged, Failure> {
        Ok(self.pool.stage()?)
    }

    /// Room for a file whose size may be known.
    pub(super) fn stage_file(self, size_bytes: Option<u64>) -> Result<Staged, Failure> {
        match self.volume.zip(size_bytes.filter(|it| (VOLUME_MIN_BYTES..=SIZE_MAX).contains(it))) {
            Some((volume, size)) if self.is_raw => Ok(volume.stage_disk(size, None)?),
            Some((volume, size)) => Ok(volume.stage_file(size)?),
            None => self.stage(),
        }
    }

    /// Room for the result of a conversion: an empty file, or a volume of this size.
    pub(super) fn stage_disk(self, size_bytes: u64) -> Result<Staged, Failure> {
        match self.volume.filter(|_| (1..=SIZE_MAX).contains(&size_bytes)) {
            Some(volume) => Ok(volume.stage_disk(size_bytes, None)?),
            None => self.stage(),
        }
    }

    /// Moves the content of a volume to a file.
    pub(super) fn move_to_file(self, name: &str, staged: Staged) -> Result<Staged, Failure> {
        if !staged.is_volume() {
            return Ok(staged);
        }
        Self { volume: None, ..self }.unpack(Input::of_staged(name, &staged)?, SIZE_MAX)
    }

    /// Reads a stream to learn its size.
    pub(super) fn measure(self, input: Input<'_>, limit_bytes: u64) -> Result<u64, Failure> {
        Ok(self.copy("checking", input, None, limit_bytes, Hashing::Never)?.0)
    }

    /// Copies a file as it is.
    pub(super) fn receive(
        self,
        input: Input<'_>,
        hashing: Hashing,
    ) -> Result<(Staged, String), Failure> {
        let staged = self.stage_file(input.size_bytes)?;
        let (size, sha256) = self.copy("receiving", input, Some(&staged), SIZE_MAX, hashing)?;
        staged.set_len(size).map_err(io_failure)?;
        Ok((staged, sha256))
    }

    /// Copies the content of a compressed file or an archive's member.
    pub(super) fn unpack(self, input: Input<'_>, limit_bytes: u64) -> Result<Staged, Failure> {
        let staged = self.stage_file(input.size_bytes)?;
        let (size, _) =
            self.copy("unpacking", input, Some(&staged), limit_bytes, Hashing::Never)?;
        staged.set_len(size).map_err(io_failure)?;
        Ok(staged)
    }

    pub(super) fn sha256(self, input: Input<'_>) -> Result<String, Failure> {
        Ok(self.copy("verifying", input, None, SIZE_MAX, Hashing::Always)?.1)
    }

    /// Returns the size and the checksum, which is empty if it was not computed.
    fn copy(
        self,
        step: &str,
        mut input: Input<'_>,
        target: Option<&Staged>,
        limit_bytes: u64,
        hashing: Hashing,
    ) -> Result<(u64, String), Failure> {
        let (name, announced) = (input.name.clone(), input.size_bytes);
        let check = |size: u64| match announced {
            Some(bytes) if size > bytes => {
                Err(invalid(&name, format!("received more than the announced {bytes} bytes")))
            }
            _ if size > SIZE_MAX => Err(invalid(&name, "it is larger than the limit of 64 TiB")),
            _ if size > limit_bytes => Err(too_large(&name, limit_bytes)),
            _ => Ok(()),
        };
        check(announced.unwrap_or(0))?;
        let mut digest = (hashing != Hashing::Never).then(|| Context::new(&SHA256));
        let (mut offset, mut holes, mut piece) = (0_u64, 0_u64, Vec::new());
        loop {
            self.progress.report(step, &name, offset, announced)?;
            let hole = input.source.skip_hole().map_err(io_failure)?;
            check(offset.saturating_add(hole))?;
            holes += hole;
            if hashing == Hashing::IfCheap && holes > HASHED_HOLES_MAX {
                digest = None;
            }
            if let Some(digest) = &mut digest {
                hash_zeros(digest, hole, |done| {
                    self.progress.report(step, &name, offset + done, announced)
                })?;
            }
            offset += hole;
            if hole > 0 {
                continue;
            }
            piece.clear();
            input.by_ref().take(PIECE).read_to_end(&mut piece).map_err(io_failure)?;
            if piece.is_empty() {
                break;
            }
            check(offset + piece.len() as u64)?;
            if let Some(target) = target {
                target.write_at(&piece, offset).map_err(io_failure)?;
            }
            if let Some(digest) = &mut digest {
                digest.update(&piece);
            }
            offset += piece.len() as u64;
        }
        if let Some(bytes) = announced.filter(|bytes| *bytes != offset) {
            let why =
                format!("it is truncated: received only {offset} of the announced {bytes} bytes");
            return Err(invalid(&name, why));
        }
        let hex = |digest: Context| -> String {
            digest.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
        };
        Ok((offset, digest.map(hex).unwrap_or_default()))
    }

    /// Fetches the file that the image `owner` refers to as `reference`. Returns its name and content.
    /// `role` is what the file is to the image, such as "backing file".
    pub(super) fn sibling(
        self,
        files: &mut dyn Files,
        owner: &str,
        role: &str,
        reference: &str,
    ) -> Result<(String, Staged), Failure> {
        let Some(name) = sibling_name(owner, reference) else {
            let reference = shown(reference);
            let why = format!("its {role} `{reference}` is not a file name in its own directory");
            return Err(invalid(owner, why));
        };
        let input = files.open(&name).map_err(|failure| match failure.reason() {
            Reason::NotFound => invalid(owner, format!("its {role} is missing: {failure}")),
            _ => failure,
        })?;
        let (staged, _) = self.receive(input, Hashing::Never)?;
        Ok((name, staged))
    }

    /// Reports from inside a conversion that fails with an [`io::Error`].
    pub(super) fn converted(self, name: &str, done: u64, total: u64) -> io::Result<()> {
        self.progress.report("converting", name, done, Some(total)).map_err(io::Error::other)
    }
}

fn hash_zeros(
    digest: &mut Context,
    bytes: u64,
    report: impl Fn(u64) -> Result<(), Failure>,
) -> Result<(), Failure> {
    static ZEROS: [u8; 1 << 16] = [0; 1 << 16];
    for done in (0..bytes).step_by(ZEROS.len()) {
        report(done)?;
        let left = usize::try_from(bytes - done).unwrap_or(usize::MAX);
        digest.update(&ZEROS[..left.min(ZEROS.len())]);
    }
    Ok(())
}

/// `None` if `reference` could leave the directory of `owner`, or name a protocol.
fn sibling_name(owner: &str, reference: &str) -> Option<String> {
    let plain = reference.strip_prefix("./").unwrap_or(reference);
    let is_plain = !matches!(plain, "" | "." | ".." | "-")
        && !plain.contains(|c: char| c.is_control() || matches!(c, '/' | '\\' | ':'));
    let directory = owner.rfind('/').map_or("", |end| &owner[..=end]);
    is_plain.then(|| format!("{directory}{plain}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reference_stays_in_its_directory() {
        assert_eq!(sibling_name("vm/a.vmdk", "./a flat.vmdk").unwrap(), "vm/a flat.vmdk");
        assert_eq!(sibling_name("a.qcow2", "base").unwrap(), "base");
        for reference in ["", "..", "../a", "/a", "b/a", "..\\a", "nbd:a", "-", "a\n"] {
            assert_eq!(sibling_name("vm/a.vmdk", reference), None, "{reference:?}");
        }
    }
}
