//! Durable direct writes that send the device no flush.
//!
//! `pwritev2` with `RWF_DSYNC` sends a block device the data with FUA, and then an empty flush. The same write through
//! `io_submit(2)` sends only the data with FUA. It does not invalidate the page cache afterwards, so whoever reads the
//! device meanwhile must use direct I/O too.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::sync::{Mutex, MutexGuard, Once, PoisonError};

use super::write::write_to_storage;

/// Contexts without a request. They last as long as the process, because destroying one takes milliseconds.
static IDLE: Mutex<Vec<Context>> = Mutex::new(Vec::new());

/// `struct io_event` in `linux/aio_abi.h`.
#[repr(C)]
#[derive(Default)]
struct Event {
    data: u64,
    request: u64,
    result: i64,
    second_result: i64,
}

/// An AIO context for one request at a time.
struct Context(libc::c_ulong);

impl Context {
    fn new() -> io::Result<Self> {
        let mut id: libc::c_ulong = 0;
        // SAFETY: the kernel writes one number, which lives across the call.
        repeat(|| unsafe { libc::syscall(libc::SYS_io_setup, 1_u64, &raw mut id) })?;
        Ok(Self(id))
    }

    fn write(self, file: &File, offset: u64, data: &[u8]) -> io::Result<usize> {
        const IOCB_CMD_PWRITE: u16 = 1;
        // SAFETY: it consists of numbers only.
        let mut request: libc::iocb = unsafe { std::mem::zeroed() };
        request.aio_lio_opcode = IOCB_CMD_PWRITE;
        request.aio_rw_flags = libc::RWF_DSYNC;
        request.aio_fildes = file.as_raw_fd().unsigned_abs();
        request.aio_buf = data.as_ptr().expose_provenance() as u64;
        request.aio_nbytes = data.len() as u64;
        request.aio_offset = i64::try_from(offset).map_err(io::Error::other)?;
        let requests = [&raw mut request];
        // SAFETY: the request lives across the call. The kernel only reads `data`, whose pages it pins.
        let submit =
            || unsafe { libc::syscall(libc::SYS_io_submit, self.0, 1_i64, requests.as_ptr()) };
        if let Err(error) = repeat(submit) {
            idle().push(self);
            return Err(error);
        }
        let (mut event, forever) = (Event::default(), std::ptr::null::<libc::timespec>());
        // SAFETY: the kernel writes one event, which lives across the call.
        let mut wait = || unsafe {
            libc::syscall(libc::SYS_io_getevents, self.0, 1_i64, 1_i64, &raw mut event, forever)
        };
        // After an error, the context may still hold the request, and is not used again.
        while repeat(&mut wait)? == 0 {}
        idle().push(self);
        let errno = |_| i32::try_from(-event.result).unwrap_or(libc::EIO);
        usize::try_from(event.result).map_err(errno).map_err(io::Error::from_raw_os_error)
    }
}

fn idle() -> MutexGuard<'static, Vec<Context>> {
    IDLE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Makes a system call until no signal interrupts it.
fn repeat(mut call: impl FnMut() -> libc::c_long) -> io::Result<libc::c_long> {
    loop {
        let (result, error) = (call(), io::Error::last_os_error());
        match result {
            0.. => return Ok(result),
            _ if error.kind() == io::ErrorKind::Interrupted => {}
            _ => return Err(error),
        }
    }
}

/// As [`write_to_storage`], which it uses if the kernel gives it no AIO context.
pub(super) fn write(file: &File, mut offset: u64, mut data: &[u8]) -> io::Result<()> {
    static WARNED: Once = Once::new();
    while !data.is_empty() {
        let spare = idle().pop();
        let context = spare.map_or_else(Context::new, Ok).inspect_err(|error| {
            WARNED.call_once(|| {
                tracing::warn!(%error, "no AIO context, so a replicated disk can hang: raise fs.aio-max-nr");
            });
        });
        let Ok(context) = context else { return write_to_storage(file, offset, data) };
        match context.write(file, offset, data)? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            written => (offset, data) = (offset + written as u64, &data[written..]),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::fd::OwnedFd;
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn concurrent_writes_each_get_their_own_result() {
        let file = tempfile::tempfile().unwrap();
        std::thread::scope(|scope| {
            for index in 1..=8_u8 {
                let file = &file;
                scope.spawn(move || {
                    let (at, data) = (u64::from(index) << 16, vec![index; usize::from(index) << 9]);
                    // The kernel takes this request, and reports the error in its event.
                    let (reader, closed) = io::pipe().unwrap();
                    drop(reader);
                    let error = write(&OwnedFd::from(closed).into(), 0, &data).unwrap_err();
                    assert_eq!(error.raw_os_error(), Some(libc::EPIPE));
                    write(file, at, &data).unwrap();
                    let mut found = vec![0; data.len()];
                    file.read_exact_at(&mut found, at).unwrap();
                    assert_eq!(found, data);
                });
            }
        });
    }
}
