//! The manifest of an OVF package: a checksum for each file (DSP0243, section 5.1).

use std::collections::BTreeMap;
use std::io::{self, Read, Write};

use ring::digest::{self, Algorithm, Context};

use crate::{Error, text};

/// The checksums in a `.mf` file.
#[derive(Debug, Clone, Default)]
pub struct Manifest(BTreeMap<String, (&'static Algorithm, String)>);

fn algorithms() -> [(&'static str, &'static Algorithm); 3] {
    [
        ("SHA1", &digest::SHA1_FOR_LEGACY_USE_ONLY),
        ("SHA256", &digest::SHA256),
        ("SHA512", &digest::SHA512),
    ]
}

impl Manifest {
    /// Reads lines such as `SHA256(disk.vmdk)= 9f86...`.
    ///
    /// # Errors
    /// A line is malformed, or names an unknown algorithm.
    pub fn parse(bytes: &[u8]) -> Result<Self, Error> {
        let entry = |line: &str| {
            let (algorithm, rest) = line.split_once('(')?;
            let (name, sum) = rest.rsplit_once(')')?;
            // OpenSSL 3 prints SHA2-256.
            let algorithm = algorithm.trim().to_ascii_uppercase().replace("SHA2-", "SHA");
            let (_, algorithm) = algorithms().into_iter().find(|(known, _)| *known == algorithm)?;
            let sum = sum.trim().strip_prefix('=')?.trim().to_ascii_lowercase();
            Some((text::base_name(name).to_owned(), (algorithm, sum)))
        };
        let mut entries = BTreeMap::new();
        let source = text::decode(bytes);
        for (index, line) in source.lines().enumerate().filter(|(_, line)| !line.trim().is_empty())
        {
            let malformed = || {
                Error::invalid(format!(
                    "line {} of the manifest is not a SHA1, SHA256 or SHA512 checksum",
                    index + 1
                ))
            };
            let (name, sum) = entry(line).ok_or_else(malformed)?;
            entries.insert(name, sum);
        }
        Ok(Self(entries))
    }

    /// Reads a file to its end and compares its checksum, if the manifest lists the file.
    ///
    /// # Errors
    /// The checksum differs, or `content` fails.
    pub fn verify(&self, name: &str, mut content: impl Read) -> Result<(), Error> {
        if !self.0.contains_key(name) {
            return Ok(());
        }
        let mut hasher = Hasher::for_file(Some(self), name);
        io::copy(&mut content, &mut hasher)?;
        self.compare(name, &hasher.finish())
    }

    /// `sums` are from [`Hasher::for_file`]. They differ in length, so any match is the right one.
    pub(crate) fn compare(&self, name: &str, sums: &[String]) -> Result<(), Error> {
        match self.0.get(name) {
            Some((_, expected)) if !sums.contains(expected) => Err(Error::invalid(format!(
                "`{name}` does not match its checksum in the manifest: it is damaged or was edited"
            ))),
            _ => Ok(()),
        }
    }
}

/// Computes the checksums of one file.
#[derive(Default)]
pub(crate) struct Hasher(Vec<Context>);

impl Hasher {
    /// Without a manifest it uses every algorithm, because the manifest may follow the file.
    pub(crate) fn for_file(manifest: Option<&Manifest>, name: &str) -> Self {
        Self(match manifest {
            Some(manifest) => {
                manifest.0.get(name).iter().map(|entry| Context::new(entry.0)).collect()
            }
            None => {
                algorithms().into_iter().map(|(_, algorithm)| Context::new(algorithm)).collect()
            }
        })
    }

    pub(crate) fn sha256() -> Self {
        Self(vec![Context::new(&digest::SHA256)])
    }

    pub(crate) fn update(&mut self, data: &[u8]) {
        for context in &mut self.0 {
            context.update(data);
        }
    }

    /// The checksums in hexadecimal.
    pub(crate) fn finish(self) -> Vec<String> {
        let hex = |context: Context| {
            let digest = context.finish();
            digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
        };
        self.0.into_iter().map(hex).collect()
    }
}

impl Write for Hasher {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.update(data);
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
