//! A block driver whose volumes are files. An attached volume has a hard link below `dev/`.

use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use super::{BlockDriver, Context, Hint, Role, SnapshotMode, Staged, User, Volume};
use crate::{Creator, PoolUsage, StorageError};

type Result<T> = std::result::Result<T, StorageError>;

#[derive(Debug)]
pub(super) struct FileDriver {
    root: PathBuf,
    mode: SnapshotMode,
    /// Each successful attach.
    pub(super) attaches: Mutex<Vec<(String, Role)>>,
    /// What `data_ranges` answers.
    pub(super) ranges: Mutex<Option<Vec<Range<u64>>>>,
    /// Of a capacity of 1 GiB.
    pub(super) free_bytes: Mutex<u64>,
    /// The operation that fails: `activate`, `attach`, `commit` or `usage`.
    pub(super) failing: Arc<Mutex<&'static str>>,
    pub(super) hook: Mutex<Option<Hook>>,
}

/// Runs once, when the operation `stage`, `attach` or `await_usage` has succeeded.
pub(super) struct Hook(pub(super) &'static str, pub(super) Box<dyn FnOnce() + Send>);

impl std::fmt::Debug for Hook {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(self.0)
    }
}

fn check(failing: &Mutex<&'static str>, operation: &str) -> Result<()> {
    if *failing.lock().unwrap() != operation {
        return Ok(());
    }
    Err(StorageError::refused(
        proto_internal::Reason::FailedPrecondition,
        format!("{operation} is broken"),
    ))
}

impl FileDriver {
    /// Makes this the driver of `context`.
    pub(super) fn install(context: &mut Context, root: &Path, mode: SnapshotMode) -> Arc<Self> {
        for part in ["volumes", "staged", "snapshots", "dev", "ids"] {
            fs::create_dir_all(root.join(part)).unwrap();
        }
        let (attaches, failing) = (Mutex::default(), Arc::default());
        let driver = Arc::new(Self {
            root: root.to_owned(),
            mode,
            attaches,
            ranges: Mutex::default(),
            free_bytes: Mutex::new(1 << 30),
            failing,
            hook: Mutex::default(),
        });
        context.test_driver = Some(driver.clone());
        driver
    }

    pub(super) fn path(&self, part: &str, name: &str) -> PathBuf {
        self.root.join(part).join(name)
    }

    pub(super) fn names(&self, part: &str) -> Vec<String> {
        let entries = fs::read_dir(self.root.join(part)).unwrap();
        let mut names: Vec<_> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    fn run_hook(&self, operation: &str) {
        let hook = self.hook.lock().unwrap().take_if(|hook| hook.0 == operation);
        if let Some(Hook(_, run)) = hook {
            run();
        }
    }

    fn id_path(&self, file: &Path) -> std::io::Result<PathBuf> {
        Ok(self.path("ids", &file.metadata()?.ino().to_string()))
    }

    fn assign_id(&self, file: &Path, hint: &Hint) -> Result<()> {
        done(self.id_path(file).and_then(|path| fs::write(path, Creator::new_id(hint.creator))))
    }

    fn snapshot_path(&self, name: &str, tag: &str) -> PathBuf {
        self.path("snapshots", &format!("{name}@{tag}"))
    }
}

fn done<T>(result: std::io::Result<T>) -> Result<()> {
    result.map(drop).map_err(StorageError::io("using", "the test driver"))
}

impl BlockDriver for FileDriver {
    fn initialise(&self) -> Result<()> {
        Ok(())
    }

    fn activate(&self) -> Result<()> {
        check(&self.failing, "activate")
    }

    fn probe(&self) -> Result<()> {
        check(&self.failing, "activate")
    }

    fn usage(&self) -> Result<PoolUsage> {
        check(&self.failing, "usage")?;
        Ok(PoolUsage { capacity_bytes: 1 << 30, free_bytes: *self.free_bytes.lock().unwrap() })
    }

    fn await_usage(&self) {
        self.run_hook("await_usage");
    }

    fn volumes(&self) -> Result<Vec<Volume>> {
        let names = self.names("volumes").into_iter().filter(|name| !name.contains('@'));
        Ok(names.filter_map(|name| self.volume(&name).unwrap()).collect())
    }

    fn volume(&self, name: &str) -> Result<Option<Volume>> {
        let found = fs::metadata(self.path("volumes", name)).ok();
        Ok(found.map(|found| Volume { name: name.to_owned(), size_bytes: found.len() }))
    }

    fn volume_id(&self, name: &str) -> Result<Option<String>> {
        Ok(self.id_path(&self.path("volumes", name)).and_then(fs::read_to_string).ok())
    }

    fn stage(&self, name: &str, size_bytes: u64, hint: &Hint) -> Result<Box<dyn Staged>> {
        let path = self.path("staged", &uuid::Uuid::new_v4().to_string());
        let file = File::create_new(&path).unwrap();
        file.set_len(size_bytes).unwrap();
        self.assign_id(&path, hint)?;
        let (target, failing) = (self.path("volumes", name), self.failing.clone());
        self.run_hook("stage");
        Ok(Box::new(StagedFile { file, path, target, failing }))
    }

    fn attach(&self, name: &str, user: &User) -> Result<PathBuf> {
        check(&self.failing, "attach")?;
        let device = self.path("dev", name);
        if !device.exists() {
            done(fs::hard_link(self.path("volumes", name), &device))?;
        }
        self.attaches.lock().unwrap().push((name.to_owned(), user.role));
        self.run_hook("attach");
        Ok(device)
    }

    fn attached(&self) -> Result<Vec<(String, PathBuf)>> {
        Ok(self
            .names("dev")
            .into_iter()
            .map(|name| (name.clone(), self.path("dev", &name)))
            .collect())
    }

    fn detach(&self, name: &str) -> Result<()> {
        done(fs::remove_file(self.path("dev", name)))
    }

    fn grow(&self, name: &str, size_bytes: u64) -> Result<()> {
        done(
            File::options()
                .write(true)
                .open(self.path("dev", name))
                .and_then(|it| it.set_len(size_bytes)),
        )
    }

    fn delete(&self, name: &str) -> Result<()> {
        assert!(!self.path("dev", name).exists(), "{name} is deleted while attached");
        done(fs::remove_file(self.path("volumes", name)))
    }

    fn delete_command(&self, name: &str) -> Result<Option<String>> {
        Ok(self.volume(name)?.map(|_| format!("rm volumes/{name}")))
    }

    fn data_ranges(&self, _: &str) -> Result<Option<Vec<Range<u64>>>> {
        Ok(self.ranges.lock().unwrap().clone())
    }

    fn snapshot_mode(&self) -> SnapshotMode {
        self.mode
    }

    fn snapshot(&self, name: &str, tag: &str) -> Result<()> {
        done(fs::copy(self.path("volumes", name), self.snapshot_path(name, tag)))
    }

    fn rollback(&self, name: &str, tag: &str) -> Result<()> {
        done(fs::copy(self.snapshot_path(name, tag), self.path("volumes", name)))
    }

    fn clone_snapshot(&self, name: &str, tag: &str, new: &str, hint: &Hint) -> Result<()> {
        done(fs::copy(self.snapshot_path(name, tag), self.path("volumes", new)))?;
        self.assign_id(&self.path("volumes", new), hint)
    }

    fn delete_snapshot(&self, name: &str, tag: &str) -> Result<()> {
        let path = self.snapshot_path(name, tag);
        if path.exists() { done(fs::remove_file(path)) } else { Ok(()) }
    }
}

#[derive(Debug)]
struct StagedFile {
    file: File,
    path: PathBuf,
    target: PathBuf,
    failing: Arc<Mutex<&'static str>>,
}

impl Staged for StagedFile {
    fn file(&self) -> &File {
        &self.file
    }

    fn commit(self: Box<Self>) -> Result<()> {
        check(&self.failing, "commit")?;
        done(fs::hard_link(&self.path, &self.target))
    }
}

impl Drop for StagedFile {
    fn drop(&mut self) {
        drop(fs::remove_file(&self.path));
    }
}
