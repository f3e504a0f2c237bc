//! Device threads that are started before they are needed, so that a migration's pause only has to wake them.
//!
//! A reserve belongs to the thread that filled it. Its threads therefore have the seccomp filters and CPU affinity that
//! new ones would have, and the unused ones end with that thread.

use std::any::Any;
use std::cell::RefCell;
use std::ffi::CString;
use std::io;
use std::sync::mpsc::{SendError, Sender, channel};
use std::thread::JoinHandle;

use crate::threads::{self, Kind};

/// The result of a thread's work.
pub(super) type Output = Box<dyn Any + Send>;
type Work = Box<dyn FnOnce() -> Output + Send>;
type Waiting = (Sender<(CString, Work)>, JoinHandle<Output>);

thread_local! {
    static RESERVE: RefCell<Vec<Waiting>> = const { RefCell::new(Vec::new()) };
}

/// Adds `count` threads to the calling thread's reserve.
pub(crate) fn fill(count: usize) -> io::Result<()> {
    for _ in 0..count {
        let (sender, receiver) = channel::<(CString, Work)>();
        let thread = threads::spawn(Kind::Device, "reserve", move || -> Output {
            let Ok((name, work)) = receiver.recv() else { return Box::new(()) };
            // SAFETY: the kernel reads at most 16 bytes of a terminated string that outlives the call.
            unsafe { libc::prctl(libc::PR_SET_NAME, name.as_ptr()) };
            work()
        })?;
        RESERVE.with_borrow_mut(|reserve| reserve.push((sender, thread)));
    }
    Ok(())
}

/// Runs `work` on a thread from the calling thread's reserve, or on a new one.
pub(super) fn spawn(name: &str, mut work: Work) -> io::Result<JoinHandle<Output>> {
    if let Some((sender, thread)) = RESERVE.with_borrow_mut(Vec::pop) {
        match sender.send((CString::new(name).unwrap_or_default(), work)) {
            Ok(()) => return Ok(thread),
            Err(SendError((_, unsent))) => work = unsent,
        }
    }
    threads::spawn(Kind::Device, name, work)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own_name() -> Output {
        Box::new(std::fs::read_to_string("/proc/thread-self/comm").unwrap())
    }

    #[test]
    fn work_uses_the_reserve_first_and_names_its_thread() {
        fill(1).unwrap();
        let waiting = RESERVE.with_borrow(|reserve| reserve[0].1.thread().id());
        for (name, is_from_reserve) in [("first", true), ("second", false)] {
            let thread = spawn(name, Box::new(own_name)).unwrap();
            assert_eq!(thread.thread().id() == waiting, is_from_reserve);
            assert_eq!(thread.join().unwrap().downcast::<String>().unwrap().trim(), name);
        }
    }

    #[test]
    fn an_unused_thread_ends_with_the_reserve() {
        fill(1).unwrap();
        let (sender, thread) = RESERVE.with_borrow_mut(Vec::pop).unwrap();
        drop(sender);
        assert!(thread.join().unwrap().downcast::<()>().is_ok());
    }
}
