//! The read-only FUSE file system that restic backs up.
//!
//! It is mounted only in the namespace of the thread that starts restic. The agent never accesses it.

mod gate;
mod tree;

use std::ffi::OsStr;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, UNIX_EPOCH};

use fuser::{
    AccessFlags, Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation,
    INodeNo, InitFlags, KernelConfig, LockOwner, OpenFlags, PollEvents, PollNotifier, ReplyAttr,
    ReplyData, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyPoll, ReplyStatx,
    ReplyXattr, Request, RequestId, Session, SessionACL, StatxMask,
};
use nix::mount::{MntFlags, umount2};

pub(super) use self::gate::Gate;
use self::tree::Node;
pub(super) use self::tree::{Content, Segments, Tree};
use super::namespace::{self, MOUNTS};

/// restic reads two files at a time, while it walks the folders.
const THREADS: usize = 3;
/// Nothing in a view changes.
const CACHED: Duration = Duration::from_secs(86_400);

pub(super) struct View {
    path: String,
    tree: Tree,
    /// The file that restic opened last.
    opened: Mutex<Node>,
    gate: Arc<Gate>,
}

/// Unmounts when it is dropped, on the thread that mounted.
pub(super) struct Mounted {
    path: String,
    gate: Arc<Gate>,
    server: Option<JoinHandle<io::Result<()>>>,
}

impl View {
    /// Backups with the same `series` and host build on each other.
    pub(super) fn new(series: &str, tree: Tree) -> Self {
        Self {
            path: format!("{MOUNTS}/{series}"),
            tree,
            opened: Mutex::new(Node::Root),
            gate: Arc::default(),
        }
    }

    pub(super) fn path(&self) -> &str {
        &self.path
    }

    pub(super) fn gate(&self) -> Arc<Gate> {
        self.gate.clone()
    }

    /// Moves the calling thread into a mount namespace of its own, and mounts there.
    pub(super) fn mount(self) -> io::Result<Mounted> {
        self.try_mount().map_err(|error| {
            io::Error::other(format!("a backup needs root and the kernel module `fuse`: {error}"))
        })
    }

    fn try_mount(self) -> io::Result<Mounted> {
        namespace::enter(&self.path)?;
        let device = namespace::mount_fuse(&self.path, "")?;
        let mut mounted = Mounted { path: self.path.clone(), gate: self.gate(), server: None };
        let mut config = Config::default();
        config.n_threads = Some(THREADS);
        let session = Session::from_fd(self, device.into(), SessionACL::All, config)?;
        let server = std::thread::Builder::new().name("backup-view".to_owned());
        mounted.server = Some(server.spawn(move || session.run())?);
        Ok(mounted)
    }

    /// restic opens files in order, so it has skipped those between the last one and this one. If it
    /// did read one later, that read would fail the backup.
    fn release_skipped(&self, node: Node) {
        let last = std::mem::replace(
            &mut *self.opened.lock().unwrap_or_else(PoisonError::into_inner),
            node,
        );
        if let (Node::Segment(disk, last), Node::Segment(same, next)) = (last, node)
            && disk == same
        {
            return self.tree.release(disk, last + 1..next);
        }
        if let Node::Segment(disk, last) = last {
            self.tree.release(disk, last + 1..u64::MAX);
        }
        if let Node::Segment(disk, next) = node {
            self.tree.release(disk, 0..next);
        }
    }

    fn attributes(&self, node: Node) -> FileAttr {
        let extent = self.tree.extent(node);
        let (size, time_ns) = extent.map_or((0, 0), |it| (it.size_bytes, it.time_unix_ns));
        let time = UNIX_EPOCH + Duration::from_nanos(time_ns);
        FileAttr {
            ino: INodeNo(node.inode()),
            size,
            blocks: size.div_ceil(512),
            atime: time,
            mtime: time,
            ctime: time,
            crtime: time,
            kind: if node.is_file() { FileType::RegularFile } else { FileType::Directory },
            perm: if node.is_file() { 0o600 } else { 0o700 },
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        }
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        self.gate.close();
        // Force aborts the connection, which ends the server's threads.
        let unmounted = umount2(self.path.as_str(), MntFlags::MNT_FORCE | MntFlags::MNT_DETACH);
        if let Some(server) = self.server.take().filter(|_| unmounted.is_ok()) {
            let _ = server.join();
        }
    }
}

/// The kernel must ask for the gate's attributes each time.
fn cached(node: Node) -> Duration {
    if node == Node::Whole { Duration::ZERO } else { CACHED }
}

#[allow(clippy::too_many_arguments, reason = "the kernel's protocol")]
impl Filesystem for View {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // The parts of one large read must arrive in order.
        config.remove_capabilities(InitFlags::FUSE_ASYNC_DIO);
        // It also limits the size of a read.
        let _ = config.set_max_write(1 << 20);
        let added = config.add_capabilities(InitFlags::FUSE_DO_READDIRPLUS);
        added.map_err(|_| io::Error::other("the kernel's FUSE has no READDIRPLUS"))
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        match name.to_str().and_then(|name| self.tree.find(Node::of(parent.0), name)) {
            Some(node) => reply.entry(&cached(node), &self.attributes(node), Generation(0)),
            None => reply.error(Errno::ENOENT),
        }
    }

    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let node = Node::of(inode.0);
        let attributes = self.attributes(node);
        if node != Node::Whole {
            return reply.attr(&CACHED, &attributes);
        }
        self.gate.ask(Box::new(move |passes| match passes {
            true => reply.attr(&Duration::ZERO, &attributes),
            false => reply.error(Errno::EIO),
        }));
    }

    fn readdirplus(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        mut reply: ReplyDirectoryPlus,
    ) {
        let mut at = offset;
        while let Some((name, node)) = self.tree.entry(Node::of(inode.0), at) {
            at += 1;
            let attributes = self.attributes(node);
            if reply.add(at, name, &cached(node), &attributes, Generation(0)) {
                break;
            }
        }
        reply.ok();
    }

    fn open(&self, _: &Request, inode: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        if let Some(extent) = self.tree.extent(Node::of(inode.0)) {
            self.gate.opened(inode.0, extent.size_bytes);
        }
        self.release_skipped(Node::of(inode.0));
        // Each byte is read once, so the page cache would only displace other data.
        reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO);
    }

    fn read(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let extent = self.tree.extent(Node::of(inode.0));
        let Some(extent) = extent.filter(|extent| offset < extent.size_bytes) else {
            return reply.data(&[]);
        };
        let length = u32::try_from(extent.size_bytes - offset).map_or(size, |left| left.min(size));
        let mut buffer = vec![0; length as usize];
        match (extent.content.read)(extent.offset + offset, &mut buffer) {
            Ok(()) => {
                self.gate.read(inode.0, length.into());
                reply.data(&buffer);
            }
            Err(error) => {
                self.gate.fail(error.to_string());
                reply.error(Errno::EIO);
            }
        }
    }

    fn release(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        if let Node::Segment(disk, segment) = Node::of(inode.0) {
            self.tree.release(disk, segment..segment + 1);
        }
        self.gate.released(inode.0);
        reply.ok();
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

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.error(Errno::ENOSYS);
    }

    fn access(&self, _: &Request, _: INodeNo, _: AccessFlags, reply: ReplyEmpty) {
        reply.error(Errno::ENOSYS);
    }

    fn listxattr(&self, _: &Request, _: INodeNo, _: u32, reply: ReplyXattr) {
        reply.error(Errno::ENOSYS);
    }

    fn poll(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        _: PollEvents,
        _: Option<PollNotifier>,
        reply: ReplyPoll,
    ) {
        reply.error(Errno::ENOSYS);
    }
}
