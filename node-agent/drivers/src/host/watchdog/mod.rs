//! The machine's watchdog: resets this node when it is no longer petted.
//!
//! Owns the device while it is open. Decides nothing: when to pet is the lease's to say. Linux'
//! watchdog API: Documentation/watchdog/watchdog-api.rst.
//!
//! Invariant: dropping an armed watchdog leaves it running, so an agent that dies while HA VMs are
//! here gets the node reset; only [`Watchdog::disarm`] stops it.

mod devices;
mod limits;

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ha_manager::{Timing, UnfitWatchdog};
use nix::errno::Errno;

pub use self::devices::{Candidate, candidates, load_softdog, reports_reset};
pub use self::limits::{SOFTDOG, check_shortest_timeout};

/// The `action` of a [`WatchdogError::Io`] for a device that could not be opened.
pub const OPENING: &str = "opening it";
const WDIOF_SETTIMEOUT: u32 = 0x0080;
const WDIOF_MAGICCLOSE: u32 = 0x0100;
const WDIOF_CARDRESET: libc::c_int = 0x0020;
const WDIOS_DISABLECARD: libc::c_int = 0x0001;

/// `struct watchdog_info`.
#[repr(C)]
#[derive(Debug, Clone, Copy)]
struct Info {
    options: u32,
    firmware_version: u32,
    identity: [u8; 32],
}

nix::ioctl_read!(get_support, b'W', 0, Info);
nix::ioctl_read!(get_boot_status, b'W', 2, libc::c_int);
nix::ioctl_read!(set_options, b'W', 4, libc::c_int);
nix::ioctl_read!(keep_alive, b'W', 5, libc::c_int);
nix::ioctl_readwrite!(set_timeout, b'W', 6, libc::c_int);
nix::ioctl_read!(get_timeout, b'W', 7, libc::c_int);
nix::ioctl_readwrite!(set_pretimeout, b'W', 8, libc::c_int);

/// Why no watchdog guards this node.
#[derive(Debug, thiserror::Error)]
pub enum WatchdogError {
    /// None there, and none could be made.
    #[error("there is no usable watchdog device, and `modprobe softdog` {0}")]
    None(String),
    /// Another process has it, as a rule.
    #[error("watchdog {} cannot be used: {action}: {source}", path.display())]
    Io {
        /// The device.
        path: PathBuf,
        /// What was being done.
        action: &'static str,
        /// The kernel's reason.
        source: std::io::Error,
    },
    /// Its time cannot be set to what the lease needs.
    #[error("watchdog {} ({identity}) is refused: {unfit}", path.display())]
    Unfit {
        /// The device.
        path: PathBuf,
        /// Its name.
        identity: String,
        /// With the arithmetic.
        unfit: UnfitWatchdog,
    },
}

impl Info {
    fn identity(&self) -> String {
        let text = self.identity.split(|byte| *byte == 0).next().unwrap_or_default();
        String::from_utf8_lossy(text).into_owned()
    }
}

/// What is agreed on with a watchdog's driver: the device's, or one of a test.
trait Driver {
    /// `WDIOC_SETTIMEOUT`: gives the seconds that it takes, which may be others.
    fn set_timeout(&self, seconds: libc::c_int) -> nix::Result<libc::c_int>;
    /// `WDIOC_GETTIMEOUT`
    fn timeout(&self) -> nix::Result<libc::c_int>;
}

impl Driver for File {
    fn set_timeout(&self, mut seconds: libc::c_int) -> nix::Result<libc::c_int> {
        // SAFETY: the descriptor is open; the ioctl reads and writes one int.
        unsafe { set_timeout(self.as_raw_fd(), &raw mut seconds) }?;
        Ok(seconds)
    }

    fn timeout(&self) -> nix::Result<libc::c_int> {
        let mut seconds = 0;
        // SAFETY: the descriptor is open; the ioctl writes one int.
        unsafe { get_timeout(self.as_raw_fd(), &raw mut seconds) }?;
        Ok(seconds)
    }
}

/// A driver that [`limits`] rules out.
fn refused(path: &Path, identity: &str) -> impl FnOnce(String) -> WatchdogError {
    move |why| WatchdogError::Io {
        path: path.to_owned(),
        action: "checking its driver",
        source: std::io::Error::other(format!("{identity}: {why}")),
    }
}

/// Sets a timeout that fits the lease. Returns the worst-case time from a pet to the reset.
fn agree(
    driver: &impl Driver,
    path: &Path,
    info: &Info,
    timing: Timing,
) -> Result<Duration, WatchdogError> {
    let identity = info.identity();
    limits::check_shortest_timeout(&identity, timing).map_err(refused(path, &identity))?;
    let expiries = limits::expiries(&identity);
    let wanted = timing.watchdog_timeout_s() / expiries;
    let wanted = libc::c_int::try_from(wanted).unwrap_or(libc::c_int::MAX);
    // ipmi_watchdog takes a timeout although its options do not say so.
    let granted = if info.options & WDIOF_SETTIMEOUT == 0 && identity != limits::IPMI {
        driver.timeout()
    } else {
        match driver.set_timeout(wanted) {
            // Beyond what it can do. It stays as it was, and that may do.
            Err(Errno::EINVAL) => driver.timeout(),
            answer => answer,
        }
    };
    let granted = granted.map_err(|errno| {
        let source = errno.into();
        WatchdogError::Io { path: path.to_owned(), action: "setting its timeout", source }
    })?;
    let granted_s = u64::try_from(granted).unwrap_or(u64::MAX).saturating_mul(expiries);
    let unfit = |unfit| {
        let (path, identity) = (path.to_owned(), info.identity());
        WatchdogError::Unfit { path, identity, unfit }
    };
    timing.check_watchdog(granted_s).map_err(unfit)?;
    Ok(Duration::from_secs(granted_s))
}

/// An open watchdog. It runs from the moment it was opened.
#[derive(Debug)]
pub struct Watchdog {
    file: File,
    path: PathBuf,
    info: Info,
    timeout: Duration,
}

/// Why a device is unusable, and the device if it was opened and so is running.
pub type Refusal = (Option<Box<Watchdog>>, WatchdogError);

impl Watchdog {
    /// Opens `device`, or else the first usable device, loading softdog if there is none. It resets
    /// the machine at most [`Timing::watchdog_timeout_s`] after the last [`Watchdog::pet`].
    ///
    /// # Errors
    /// [`WatchdogError`]; a watchdog that was opened all the same has been disarmed again.
    pub fn open(device: Option<&Path>, timing: Timing) -> Result<Self, WatchdogError> {
        let disarm = |(running, error): Refusal| {
            if let Some(watchdog) = running {
                watchdog.disarm();
            }
            error
        };
        if let Some(path) = device {
            return Self::start(path, timing).map_err(disarm);
        }
        let first_usable = || {
            let mut failure = WatchdogError::None("made none".to_owned());
            for candidate in candidates(None) {
                match Self::try_candidate(&candidate, timing) {
                    Ok(watchdog) => return Ok(watchdog),
                    Err(refusal) => failure = disarm(refusal),
                }
            }
            Err(failure)
        };
        first_usable().or_else(|_| load_softdog().and_then(|()| first_usable()))
    }

    /// Opens a device, unless it is stopped and known to be unfit: with `nowayout` it could not be
    /// stopped again.
    pub fn try_candidate(candidate: &Candidate, timing: Timing) -> Result<Self, Refusal> {
        let Candidate { path, identity, may_be_armed } = candidate;
        match limits::check_shortest_timeout(identity, timing) {
            Err(why) if !may_be_armed => Err((None, refused(path, identity)(why))),
            _ => Self::start(path, timing),
        }
    }

    fn start(path: &Path, timing: Timing) -> Result<Self, Refusal> {
        let io = |action, source| (None, WatchdogError::Io { path: path.into(), action, source });
        let file = OpenOptions::new().write(true).open(path).map_err(|error| io(OPENING, error))?;
        let mut info = Info { options: 0, firmware_version: 0, identity: [0; 32] };
        // SAFETY: the descriptor is open and `info` has the layout of struct watchdog_info.
        unsafe { get_support(file.as_raw_fd(), &raw mut info) }
            .map_err(|errno| io("querying its identity", errno.into()))?;
        let mut watchdog = Self { file, path: path.to_owned(), info, timeout: Duration::ZERO };
        match watchdog.configure(timing) {
            Ok(()) => Ok(watchdog),
            Err(error) => Err((Some(Box::new(watchdog)), error)),
        }
    }

    fn configure(&mut self, timing: Timing) -> Result<(), WatchdogError> {
        let mut off = 0;
        // A pretimeout would act before the lease allows. Most drivers have none and refuse this.
        // SAFETY: the descriptor is open; the ioctl reads and writes one int.
        let _ = unsafe { set_pretimeout(self.file.as_raw_fd(), &raw mut off) };
        self.timeout = agree(&self.file, &self.path, &self.info, timing)?;
        // ipmi_watchdog starts at the first keepalive, not when it is opened.
        self.pet().map_err(|source| WatchdogError::Io {
            path: self.path.clone(),
            action: "starting it",
            source,
        })?;
        // Last, because it reads files: a delay must not postpone the keepalive above.
        let identity = self.identity();
        limits::check_action(&identity, self.info.options).map_err(refused(&self.path, &identity))
    }

    /// Whether there is one that may be running: another process armed it and left it so, as a
    /// rule. Loads nothing and arms nothing. Where the kernel does not tell, one that is there may.
    #[must_use]
    pub fn may_be_armed(device: Option<&Path>) -> bool {
        candidates(device).iter().any(|candidate| candidate.may_be_armed)
    }

    /// What the device calls itself, e.g. `i6300ESB timer`.
    #[must_use]
    pub fn identity(&self) -> String {
        self.info.identity()
    }

    /// Whether it was this watchdog that reset the machine last, where the driver knows that.
    #[must_use]
    pub fn has_reset_this_machine(&self) -> bool {
        let mut status = 0;
        // SAFETY: the descriptor is open; WDIOC_GETBOOTSTATUS writes one int.
        unsafe { get_boot_status(self.file.as_raw_fd(), &raw mut status) }.is_ok()
            && status & WDIOF_CARDRESET != 0
    }

    /// The worst-case time from a pet to the reset.
    #[must_use]
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Starts the time anew.
    ///
    /// # Errors
    /// The kernel's; the machine will be reset then.
    pub fn pet(&self) -> std::io::Result<()> {
        let mut ignored = 0;
        // SAFETY: the descriptor is open; the ioctl takes no more than a pointer to an int.
        unsafe { keep_alive(self.file.as_raw_fd(), &raw mut ignored) }?;
        Ok(())
    }

    /// Stops it while it stays open. `false`: it cannot be stopped so, and must be petted on.
    #[must_use]
    pub fn stop(&self) -> bool {
        let mut disable = WDIOS_DISABLECARD;
        // SAFETY: the descriptor is open; WDIOC_SETOPTIONS reads one int.
        unsafe { set_options(self.file.as_raw_fd(), &raw mut disable) }.is_ok()
    }

    /// Stops it for good: the machine is not reset any more. For an orderly end without HA VMs.
    pub fn disarm(mut self) {
        let stopped = self.stop();
        // The magic close: a driver that knows it stops when the last byte before closing is `V`.
        let told = self.file.write_all(b"V");
        if !stopped && (told.is_err() || self.info.options & WDIOF_MAGICCLOSE == 0) {
            tracing::warn!(
                device = %self.path.display(), identity = self.identity(),
                "the watchdog cannot be stopped (nowayout): it will reset this machine"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::ops::RangeInclusive;

    use super::*;

    #[test]
    fn a_file_that_is_no_watchdog_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let error = Watchdog::open(Some(file.path()), Timing::default()).unwrap_err();
        assert!(error.to_string().contains("querying its identity"), "{error}");
        let none = Path::new("/dev/no-such-watchdog");
        assert!(!Watchdog::may_be_armed(Some(none)));
        assert!(Watchdog::may_be_armed(Some(file.path())), "nobody says that it is not");
        let error = Watchdog::open(Some(none), Timing::default()).unwrap_err();
        assert!(error.to_string().contains("/dev/no-such-watchdog"), "{error}");
    }

    /// A driver as Linux' watchdog core is: refuses what is out of its bounds, and takes whole steps.
    struct Fake {
        bounds: RangeInclusive<libc::c_int>,
        step: libc::c_int,
        timeout: Cell<libc::c_int>,
    }

    impl Driver for Fake {
        fn set_timeout(&self, seconds: libc::c_int) -> nix::Result<libc::c_int> {
            if !self.bounds.contains(&seconds) {
                return Err(Errno::EINVAL);
            }
            self.timeout.set((seconds + self.step - 1) / self.step * self.step);
            self.timeout()
        }

        fn timeout(&self) -> nix::Result<libc::c_int> {
            Ok(self.timeout.get())
        }
    }

    fn agreed(
        options: u32,
        bounds: RangeInclusive<libc::c_int>,
        step: libc::c_int,
    ) -> Result<u64, String> {
        let fake = Fake { bounds, step, timeout: Cell::new(60) };
        let mut identity = [0; 32];
        identity[..4].copy_from_slice(b"fake");
        let info = Info { options, firmware_version: 0, identity };
        let agreed = agree(&fake, Path::new("/dev/fake"), &info, Timing::default());
        agreed.map(|timeout| timeout.as_secs()).map_err(|error| error.to_string())
    }

    #[test]
    fn a_watchdog_that_cannot_fire_in_time_is_refused_with_the_arithmetic() {
        assert_eq!(agreed(WDIOF_SETTIMEOUT, 1..=600, 1), Ok(4));
        // It answers with another time, refuses this one, or knows only its own.
        for (options, bounds, step, offers) in [
            (WDIOF_SETTIMEOUT, 1..=600, 30, "30 s"),
            (WDIOF_SETTIMEOUT, 10..=600, 1, "60 s"),
            (0, 1..=600, 1, "60 s"),
        ] {
            let refused = agreed(options, bounds, step).unwrap_err();
            for said in ["/dev/fake (fake)", "cannot fire in time", offers, "10000 ms", "8000 ms"] {
                assert!(refused.contains(said), "{said}: {refused}");
            }
        }
    }

    /// The timeout that the driver ends up with, and the worst-case time to the reset.
    fn agreed_with(name: &str, options: u32, lease_ms: u64) -> Result<(libc::c_int, u64), String> {
        let fake = Fake { bounds: 3..=600, step: 1, timeout: Cell::new(10) };
        let mut identity = [0; 32];
        identity[..name.len()].copy_from_slice(name.as_bytes());
        let info = Info { options, firmware_version: 0, identity };
        let reset = agree(&fake, Path::new("/dev/fake"), &info, Timing::new(lease_ms).unwrap());
        reset.map(|reset| (fake.timeout.get(), reset.as_secs())).map_err(|error| error.to_string())
    }

    #[test]
    fn a_tco_timer_counts_twice() {
        for name in ["iTCO_wdt", "wdat_wdt"] {
            let refused = agreed_with(name, WDIOF_SETTIMEOUT, 10_000).unwrap_err();
            assert!(refused.contains(name) && refused.contains("lease_ms` to 15000"), "{refused}");
            assert_eq!(agreed_with(name, WDIOF_SETTIMEOUT, 15_000), Ok((3, 6)));
            assert_eq!(agreed_with(name, WDIOF_SETTIMEOUT, 23_000), Ok((4, 8)));
        }
    }

    #[test]
    fn ipmi_is_given_a_timeout_although_it_does_not_offer_that() {
        assert_eq!(agreed_with("IPMI", 0, 10_000), Ok((4, 4)));
    }
}
