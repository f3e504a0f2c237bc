//! The administration programs of block drivers, and what their failures mean for a pool.

use std::path::Path;

use proto_internal::Reason;
use subprocess::Error;
pub use subprocess::Finished;

use crate::StorageError;

/// One call of a program. Exceeding its limit is an error that `is_unavailable`.
pub type Program = subprocess::Tool<StorageError>;

impl From<Error> for StorageError {
    fn from(error: Error) -> Self {
        match error {
            Error::Missing { .. } => Self::refused(Reason::PackageMissing, error.to_string()),
            Error::Failed { .. } => Self::refused(Reason::FailedPrecondition, error.to_string()),
            Error::Io { path, error } => Self::io("running", &path)(error),
            Error::TimedOut { .. } => {
                let message = format!("{error}: check the storage and its network");
                Self::refused(Reason::StorageUnavailable, message)
            }
        }
    }
}

/// Loads a kernel module unless the kernel has it.
pub fn load_module(module: &str) -> Result<(), StorageError> {
    if Path::new("/sys/module").join(module.replace('-', "_")).exists() {
        return Ok(());
    }
    subprocess::modprobe(&[module]).run().map(drop).map_err(|error| {
        let message = format!(
            "the kernel module `{module}` cannot be loaded on this node ({error}): install the package \
             linux-image-amd64 and boot that kernel"
        );
        StorageError::refused(Reason::PackageMissing, message)
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn shell(line: &str) -> Program {
        Program::new("sh", "dash").args(["-c", line])
    }

    #[test]
    fn a_program_gets_its_input_and_its_environment() {
        let program = shell("cat; echo \" $LC_ALL\"").input("in");
        assert_eq!(program.run().unwrap(), "in C\n");
    }

    #[test]
    fn errors_name_the_cause_and_hide_the_input() {
        let failed = shell("echo no room >&2; exit 5").input("secret").run().unwrap_err();
        let text = failed.to_string();
        assert!(text.ends_with("exit status 5: no room") && !text.contains("secret"), "{text}");
        assert!(!failed.is_unavailable());
        let missing = Program::new("no-such-program", "some-tools").output().unwrap_err();
        assert!(missing.to_string().ends_with("install the package some-tools"), "{missing}");
    }

    #[test]
    fn a_program_that_hangs_is_killed_and_the_storage_counts_as_unavailable() {
        let hung = shell("kill -STOP $$").limit(Duration::from_millis(20)).output().unwrap_err();
        assert!(hung.is_unavailable(), "{hung}");
    }
}
