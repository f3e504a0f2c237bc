//! The read-only FUSE file system with the helper VM's disks, as raw files named `0`, `1` and so on.
//!
//! It is in no mount namespace. It is reached only through its anchor, and ends when that and the
//! helper VM's files are closed.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use fuser::{
    Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo,
    LockOwner, OpenFlags, ReplyAttr, ReplyData, ReplyEntry, ReplyOpen, ReplyStatx, Request,
    RequestId, Session, SessionACL, StatxMask,
};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use super::disks::Disks;
use crate::backups::namespace::{self, Anchor, MOUNTS};
use crate::failure::Failure;

/// Nothing in the view changes.
const CACHED: Duration = Duration::from_secs(86_400);
const FIRST_DISK_INODE: u64 = 2;

/// Dropping it fails all reads.
pub(super) struct Mounted {
    _reader: AbortOnDropHandle<()>,
    pub(super) root: Anchor,
}

struct View {
    sizes_bytes: Vec<u64>,
    reads: mpsc::Sender<Read>,
}

struct Read {
    disk: usize,
    offset: u64,
    length: u32,
    reply: ReplyData,
}

pub(super) async fn mount(disks: Disks) -> Result<Mounted, Failure> {
    let (reads, queue) = mpsc::channel(64);
    let view = View { sizes_bytes: disks.sizes.iter().map(|disk| disk.1).collect(), reads };
    let root = tokio::task::spawn_blocking(move || view.serve()).await?.map_err(|error| {
        let cause = format!("reading a backup's files needs the kernel module `fuse`: {error}");
        Failure::new(proto::Reason::FailedPrecondition, cause)
    })?;
    Ok(Mounted { _reader: AbortOnDropHandle::new(tokio::spawn(answer(disks, queue))), root })
}

async fn answer(mut disks: Disks, mut queue: mpsc::Receiver<Read>) {
    while let Some(Read { disk, offset, length, reply }) = queue.recv().await {
        match disks.read(disk, offset, length).await {
            Some(data) => reply.data(&data),
            None => reply.error(Errno::EIO),
        }
    }
}

/// Mounts on the calling thread, which must end afterwards to take its namespace with it.
fn mount_privately() -> io::Result<(File, Anchor)> {
    let path = format!("{MOUNTS}/disks");
    namespace::enter(&path)?;
    // The VM process changes its user after it has opened the disks.
    let device = namespace::mount_fuse(&path, ",allow_other")?;
    Ok((device, Anchor::open(&path)?))
}

impl View {
    fn serve(self) -> io::Result<Anchor> {
        let mounted = thread::Builder::new().spawn(mount_privately)?.join();
        let (device, root) = mounted.map_err(|_| io::Error::other("the thread panicked"))??;
        let session = Session::from_fd(self, device.into(), SessionACL::All, Config::default())?;
        thread::Builder::new().name("backup-disks".to_owned()).spawn(move || session.run())?;
        Ok(root)
    }

    fn disk_of(&self, inode: INodeNo) -> Option<usize> {
        let disk = usize::try_from(inode.0.checked_sub(FIRST_DISK_INODE)?).ok()?;
        (disk < self.sizes_bytes.len()).then_some(disk)
    }

    fn attributes(&self, inode: INodeNo) -> FileAttr {
        let size = self.disk_of(inode).map(|disk| self.sizes_bytes[disk]);
        FileAttr {
            ino: inode,
            size: size.unwrap_or(0),
            blocks: size.unwrap_or(0) / 512,
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind: if size.is_some() { FileType::RegularFile } else { FileType::Directory },
            perm: if size.is_some() { 0o400 } else { 0o500 },
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        }
    }
}

#[allow(clippy::too_many_arguments, reason = "the kernel's protocol")]
impl Filesystem for View {
    fn lookup(&self, _: &Request, _: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let disk = name.to_str().and_then(|name| name.parse::<u32>().ok());
        let inode = disk.map(|disk| INodeNo(FIRST_DISK_INODE + u64::from(disk)));
        match inode.filter(|inode| self.disk_of(*inode).is_some()) {
            Some(inode) => reply.entry(&CACHED, &self.attributes(inode), Generation(0)),
            None => reply.error(Errno::ENOENT),
        }
    }

    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&CACHED, &self.attributes(inode));
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        // The node's read-ahead would fetch segments that the helper VM does not need.
        reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO | FopenFlags::FOPEN_NOFLUSH);
    }

    fn read(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let Some(disk) = self.disk_of(inode) else { return reply.error(Errno::EISDIR) };
        if let Err(unsent) = self.reads.blocking_send(Read { disk, offset, length, reply }) {
            unsent.0.reply.error(Errno::EIO);
        }
    }

    // After ENOSYS the kernel does not ask again. fuser's defaults would also log a warning.

    fn interrupt(&self, _: &Request, _: RequestId) -> Result<(), Errno> {
        Err(Errno::ENOSYS)
    }

    fn statx(
        &self,
        _: &Request,
        _: INodeNo,
        _: Option<FileHandle>,
        _: StatxMask,
        reply: ReplyStatx,
    ) {
        reply.error(Errno::ENOSYS);
    }
}
