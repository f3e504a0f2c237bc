//! The program that VM processes run.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

const NAME: &str = "holdfast-vm";
const ELF: [u8; 4] = *b"\x7fELF";

/// No VM can be started: what runs one is missing.
#[derive(Debug, thiserror::Error)]
#[error(
    "{} is missing, the program that runs a VM: install it there, of the agent's own version, or name it in \
     /etc/holdfast/node-agent.toml (`vm_program`)",
    .0.display()
)]
pub struct NoProgram(pub PathBuf);

/// Where it is installed: beside the program that runs. That may have been replaced since, its folder not.
pub(super) fn beside_this_one() -> PathBuf {
    std::env::current_exe().unwrap_or_default().with_file_name(NAME)
}

/// The program as it was when the agent began. One that is installed over it is for the next agent: each speaks with
/// its own.
#[derive(Debug)]
pub(super) struct Program {
    path: PathBuf,
    /// Not where it was missing, nor of a script, which is read by its path.
    held: Option<File>,
    build: String,
}

impl Program {
    pub(super) fn hold(path: PathBuf) -> Self {
        let is_elf = |file: &File| {
            let mut begin = [0; ELF.len()];
            file.read_exact_at(&mut begin, 0).is_ok() && begin == ELF
        };
        let held = File::open(&path).ok().filter(is_elf);
        let file = held.as_ref().map_or_else(|| path.metadata(), File::metadata);
        let (bytes, modified) = file.map_or((0, 0), |file| (file.len(), file.mtime()));
        let build = format!("{} {bytes} {modified}", env!("CARGO_PKG_VERSION"));
        Self { path, held, build }
    }

    /// Tells this build from others. Installing the same package again keeps it, unlike the inode.
    pub(super) fn build(&self) -> &str {
        &self.build
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn missing(&self) -> NoProgram {
        NoProgram(self.path.clone())
    }

    /// Whether it is there.
    ///
    /// # Errors
    /// [`NoProgram`].
    pub(super) fn check(&self) -> Result<(), NoProgram> {
        if self.held.is_some() || self.path.exists() { Ok(()) } else { Err(self.missing()) }
    }

    /// Runs it. The descriptor is closed when it does.
    pub(super) fn command(&self) -> Command {
        let Some(held) = &self.held else { return Command::new(&self.path) };
        let mut command = Command::new(format!("/proc/self/fd/{}", held.as_raw_fd()));
        command.arg0(&self.path);
        command
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_installed_over_it_is_for_the_next_agent() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("program");
        let install = |from: &str| {
            let _ = std::fs::remove_file(&path);
            std::fs::copy(from, &path).unwrap();
        };
        let code = |program: &Program| {
            program.command().args(["-c", "exit 7"]).status().unwrap().code().unwrap()
        };
        install("/bin/sh");
        let program = Program::hold(path.clone());
        install("/bin/true");
        assert_eq!(code(&program), 7);
        assert_ne!(program.build(), Program::hold(path.clone()).build());
        assert_ne!(code(&Program::hold(path.clone())), 7);
    }

    #[test]
    fn one_that_is_missing_is_named_and_found_later() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("program");
        let program = Program::hold(path.clone());
        let error = program.check().unwrap_err().to_string();
        assert!(
            error.starts_with(path.to_str().unwrap()) && error.contains("`vm_program`"),
            "{error}"
        );
        std::fs::copy("/bin/true", &path).unwrap();
        program.check().unwrap();
        assert!(program.command().status().is_ok());
    }
}
