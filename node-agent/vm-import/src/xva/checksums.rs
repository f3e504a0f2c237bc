//! The checksum that follows each block of an XVA, in hexadecimal: SHA-1 in `NUMBER.checksum`, or
//! XXH64 in `NUMBER.xxhash`. Only SHA-1 is verified.

use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use super::damaged;
use crate::{Error, Setting};

/// Verifies the blocks of an XVA as its members pass.
#[derive(Debug, Default)]
pub struct XvaChecksums {
    /// The name of the last block, until its checksum has come.
    name: Option<String>,
    block: Vec<u8>,
    blocks: u64,
    verified: u64,
}

impl XvaChecksums {
    /// Takes the next member of the archive.
    ///
    /// # Errors
    /// It is a checksum, and its block is missing or differs.
    pub fn add(&mut self, name: &str, content: &[u8]) -> Result<(), Error> {
        let is_block =
            |name: &str| name.split_once('/').is_some_and(|(_, it)| it.parse::<u64>().is_ok());
        if is_block(name) {
            self.name = Some(name.to_owned());
            content.clone_into(&mut self.block);
            self.blocks += 1;
        } else if let Some(block) = name.strip_suffix(".checksum").filter(|it| is_block(it)) {
            if self.name.take().is_none_or(|last| last != block) || !self.has_sha1(content) {
                return Err(damaged(&format!(
                    "block `{block}` does not match its checksum; copy or export it again"
                )));
            }
            self.verified += 1;
        }
        Ok(())
    }

    fn has_sha1(&self, expected: &[u8]) -> bool {
        let sum = digest(&SHA1_FOR_LEGACY_USE_ONLY, &self.block);
        let digits: Vec<_> = sum.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
        expected.trim_ascii().eq_ignore_ascii_case(digits.concat().as_bytes())
    }

    /// The warning about blocks that were not verified, if there were any.
    #[must_use]
    pub fn warning(&self) -> Option<Setting> {
        let (blocks, unverified) = (self.blocks, self.blocks - self.verified);
        let detail = format!(
            "{unverified} of {blocks} blocks were not verified: their checksums are xxHash or \
             missing, and only SHA-1 is checked"
        );
        (unverified > 0).then(|| Setting::new("checksums", "", &detail))
    }
}
