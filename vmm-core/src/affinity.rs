//! Pins threads to host CPUs.
//!
//! Device threads are started by vCPU threads, and would inherit their pins. They get back the
//! CPUs that the vCPU's thread had before.

use std::cell::Cell;
use std::io;

/// A set of host CPUs, in the kernel's form.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CpuSet([u64; 16]);

thread_local! {
    static BEFORE_PIN: Cell<Option<CpuSet>> = const { Cell::new(None) };
}

impl CpuSet {
    /// Empty if the number is too high.
    fn only(cpu: u32) -> Self {
        let mut words = [0; 16];
        if let Some(word) = words.get_mut(cpu as usize / 64) {
            *word = 1 << (cpu % 64);
        }
        Self(words)
    }

    fn of_this_thread() -> io::Result<Self> {
        let mut words = [0_u64; 16];
        // SAFETY: the kernel writes no more than the given size.
        match unsafe { libc::sched_getaffinity(0, size_of::<Self>(), words.as_mut_ptr().cast()) } {
            0 => Ok(Self(words)),
            _ => Err(io::Error::last_os_error()),
        }
    }

    /// Limits the calling thread to these CPUs.
    pub(crate) fn apply(&self) -> io::Result<()> {
        // SAFETY: the kernel reads no more than the given size.
        match unsafe { libc::sched_setaffinity(0, size_of::<Self>(), self.0.as_ptr().cast()) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }
}

/// Pins the calling thread.
pub(crate) fn pin(cpu: u32) -> io::Result<()> {
    let before = CpuSet::of_this_thread()?;
    CpuSet::only(cpu).apply()?;
    BEFORE_PIN.set(Some(before));
    Ok(())
}

/// The CPUs for a thread that the calling thread starts, if that is pinned.
pub(crate) fn before_pin() -> Option<CpuSet> {
    BEFORE_PIN.get()
}

/// Whether threads can be pinned to the CPU. Only trying tells: isolated CPUs are allowed although
/// they are not in a thread's set.
pub(crate) fn can_pin(cpu: u32) -> io::Result<bool> {
    let before = CpuSet::of_this_thread()?;
    let is_allowed = CpuSet::only(cpu).apply().is_ok();
    before.apply()?;
    Ok(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::threads::{Kind, spawn};

    #[test]
    fn a_pinned_thread_does_not_pass_its_pin_on() {
        let all = CpuSet::of_this_thread().unwrap();
        let cpu = (0..1024).find(|cpu| can_pin(*cpu).unwrap()).unwrap();
        assert!(!can_pin(1024).unwrap());
        assert_eq!(CpuSet::of_this_thread().unwrap(), all);
        let pinned = std::thread::spawn(move || {
            pin(cpu).unwrap();
            let child = spawn(Kind::Device, "child", CpuSet::of_this_thread).unwrap();
            [CpuSet::of_this_thread().unwrap(), child.join().unwrap().unwrap()]
        });
        assert_eq!(pinned.join().unwrap(), [CpuSet::only(cpu), all]);
    }
}
