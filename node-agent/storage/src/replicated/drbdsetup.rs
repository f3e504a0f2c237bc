//! Every call of `drbdsetup`, with the options that the protocol depends on.

use std::net::SocketAddr;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use proto_internal::Reason;
use serde::{Deserialize, Serialize};

use super::Result;
use crate::StorageError;
use crate::block::Program;

/// The program for DRBD 8.4. `drbdsetup` would only start it, at twice the cost.
const PROGRAMS: [&str; 3] =
    ["/lib/drbd/drbdsetup-84", "/usr/lib/drbd/drbdsetup-84", "/usr/sbin/drbdsetup-84"];
const LIMIT: Duration = Duration::from_secs(30);

const DISK_OPTIONS: [&str; 6] = [
    "--fencing=resource-and-stonith",
    "--on-io-error=detach",
    // A resync sends zeros as a discard, so that the target stays sparse.
    "--rs-discard-granularity=65536",
    // The most that the metadata holds: 25 GiB can be written without an update of it.
    "--al-extents=6433",
    "--c-plan-ahead=10",
    "--c-fill-target=2048s",
];

/// A silent peer is given up after `ping-int` (seconds) plus `ping-timeout` (tenths), and one whose
/// disk hangs after `ko-count` times `timeout` (tenths).
const NET_OPTIONS: [&str; 10] = [
    "--protocol=C",
    "--ping-int=1",
    "--ping-timeout=15",
    "--timeout=30",
    "--ko-count=4",
    "--connect-int=2",
    // Tenths of a second that a new connection waits before it is used.
    "--socket-check-timeout=5",
    "--max-buffers=8000",
    "--verify-alg=sha256",
    "--cram-hmac-alg=sha256",
];

/// What a connection is configured with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ends {
    pub(super) own: SocketAddr,
    pub(super) peer: SocketAddr,
    /// Names the volume and both incarnations, so that no other copy can connect. DRBD calls it the
    /// shared secret, but it is not confidential.
    pub(super) pair: String,
}

/// When a resync reads this node's blocks, to write only those that differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Checksums {
    Never,
    /// After [`use_checksums`]. A blank copy has nothing to compare.
    Later,
    Always,
}

impl Ends {
    fn addresses(&self) -> [String; 2] {
        [self.own, self.peer].map(|end| match end {
            SocketAddr::V4(end) => format!("ipv4:{end}"),
            SocketAddr::V6(end) => format!("ipv6:[{}]:{}", end.ip(), end.port()),
        })
    }
}

fn find() -> Result<&'static str> {
    PROGRAMS.into_iter().find(|path| Path::new(path).is_file()).ok_or_else(|| {
        let message = "the program `drbdsetup-84` is missing on this node: install the package \
                       drbd-utils";
        StorageError::refused(Reason::PackageMissing, message)
    })
}

pub(super) fn check_installed() -> Result<()> {
    find().map(drop)
}

fn command(verb: &str) -> Result<Program> {
    Ok(Program::new(find()?, "drbd-utils").args([verb]).limit(LIMIT))
}

fn on_minor(verb: &str, minor: u32, options: &[&str]) -> Result<()> {
    command(verb)?.args([minor.to_string()]).args(options).run().map(drop)
}

fn resource(minor: u32) -> String {
    format!("holdfast-{minor}")
}

/// Idempotent. Fails if the minor belongs to a resource of another program.
pub(super) fn create(minor: u32) -> Result<()> {
    // Otherwise a primary that is being resynchronized would acknowledge its pending writes when it
    // loses the link, although only its own, inconsistent disk has them.
    let suspend = "--on-no-data-accessible=suspend-io";
    let name = resource(minor);
    command("new-resource")?.args([name.as_str(), suspend]).run()?;
    command("new-minor")?.args([name, minor.to_string(), "0".to_owned()]).run().map(drop)
}

/// The device must be secondary and `StandAlone`: a primary peer would otherwise write on unfrozen.
pub(super) fn down(minor: u32) -> Result<()> {
    command("down")?.args([resource(minor)]).run().map(drop)
}

/// `zeroing`: blocks of `data` read as zeros after a discard. Real disks do not promise that.
pub(super) fn attach(
    minor: u32,
    [data, meta]: [&Path; 2],
    bytes: u64,
    rate: u64,
    zeroing: bool,
) -> Result<()> {
    let devices = command("attach")?.args([minor.to_string()]).args([data, meta]);
    let sized = devices.args(["flexible"]).args([size_option(bytes)]);
    let discards = format!("--discard-zeroes-if-aligned={}", if zeroing { "yes" } else { "no" });
    sized.args(DISK_OPTIONS).args([discards]).args(rate_options(rate)).run().map(drop)
}

/// Abandons the disk, also under a primary.
pub(super) fn detach(minor: u32) -> Result<()> {
    on_minor("detach", minor, &["--force"])
}

pub(super) fn set_rate(minor: u32, rate: u64) -> Result<()> {
    command("disk-options")?.args([minor.to_string()]).args(rate_options(rate)).run().map(drop)
}

/// While the guest uses the disk, a resync slows down to a quarter of the limit.
fn rate_options(bytes_per_second: u64) -> [String; 3] {
    // The range that DRBD accepts.
    let kib = (bytes_per_second >> 10).clamp(250, 4 << 20);
    let least = kib / 4;
    [
        format!("--resync-rate={kib}k"),
        format!("--c-max-rate={kib}k"),
        format!("--c-min-rate={least}k"),
    ]
}

fn size_option(bytes: u64) -> String {
    format!("--size={}s", bytes / 512)
}

pub(super) fn connect(
    minor: u32,
    ends: &Ends,
    discard_my_data: bool,
    checksums: Checksums,
) -> Result<()> {
    let program = command("connect")?.args([resource(minor)]).args(ends.addresses());
    let program = program.args(NET_OPTIONS).args([format!("--shared-secret={}", ends.pair)]);
    // A resync then writes only blocks that differ. Otherwise it would unshare snapshots and clones, and
    // Linux 6.1 would fill holes with zeros.
    let program = program.args((checksums != Checksums::Never).then_some("--csums-alg=sha256"));
    let program =
        program.args((checksums == Checksums::Later).then_some("--csums-after-crash-only=yes"));
    program.args(discard_my_data.then_some("--discard-my-data")).run().map(drop)
}

/// Always forced. An orderly disconnect would outdate one copy, and let the other write without a
/// commit.
pub(super) fn disconnect(ends: &Ends) -> Result<()> {
    command("disconnect")?.args(ends.addresses()).args(["--force"]).run().map(drop)
}

pub(super) fn use_checksums(ends: &Ends) -> Result<()> {
    let option = "--csums-after-crash-only=no";
    command("net-options")?.args(ends.addresses()).args([option]).run().map(drop)
}

/// The peer adopts the setting.
pub(super) fn allow_two_primaries(ends: &Ends, allow: bool) -> Result<()> {
    let option = format!("--allow-two-primaries={}", if allow { "yes" } else { "no" });
    command("net-options")?.args(ends.addresses()).args([option]).run().map(drop)
}

pub(super) fn primary(minor: u32) -> Result<()> {
    on_minor("primary", minor, &[])
}

/// Declares an outdated disk up to date, and starts a new data generation.
pub(super) fn force_primary(minor: u32) -> Result<()> {
    on_minor("primary", minor, &["--force"])
}

/// Fails while the device is open.
pub(super) fn secondary(minor: u32) -> Result<()> {
    on_minor("secondary", minor, &[])
}

/// Completes the frozen requests. The kernel first writes a new data generation to the metadata.
pub(super) fn resume(minor: u32) -> Result<()> {
    on_minor("resume-io", minor, &[])
}

pub(super) fn new_generation(minor: u32) -> Result<()> {
    on_minor("new-current-uuid", minor, &[])
}

/// Starts a new data generation with an empty bitmap, after the writes in flight have completed.
pub(super) fn restart_bitmap(minor: u32) -> Result<()> {
    on_minor("new-current-uuid", minor, &["--clear-bitmap"])
}

pub(super) fn pause_resync(minor: u32, pause: bool) -> Result<()> {
    on_minor(if pause { "pause-sync" } else { "resume-sync" }, minor, &[])
}

/// The new part must already read as zeros, also on a connected peer.
pub(super) fn resize(minor: u32, bytes: u64, alone: bool) -> Result<()> {
    let program = command("resize")?.args([minor.to_string(), size_option(bytes)]);
    let program = program.args(["--assume-clean"]);
    program.args(alone.then_some("--assume-peer-has-space")).run().map(drop)
}

/// Enlarges a device without a peer, and marks the new part for the next resync.
pub(super) fn resize_marked(minor: u32, bytes: u64) -> Result<()> {
    on_minor("resize", minor, &[size_option(bytes).as_str(), "--assume-peer-has-space"])
}

/// Starts a full resync from the connected peer.
pub(super) fn invalidate(minor: u32) -> Result<()> {
    on_minor("invalidate", minor, &[])
}

/// `resumes`: from where the last verify was interrupted.
pub(super) fn verify(minor: u32, resumes: bool) -> Result<()> {
    on_minor("verify", minor, if resumes { &[] } else { &["--start=0"] })
}

pub(super) fn verify_range(minor: u32, bytes: &Range<u64>) -> Result<()> {
    let (start, stop) = (bytes.start / 512, bytes.end / 512);
    on_minor("verify", minor, &[&format!("--start={start}s"), &format!("--stop={stop}s")])
}

/// Moves the end of a running verify to a sector that it has passed.
pub(super) fn stop_verify(minor: u32) -> Result<()> {
    on_minor("verify", minor, &["--stop=1s"])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_and_rates_have_the_form_that_drbdsetup_accepts() {
        let (own, peer) = ("[fd00::1]:7800".parse().unwrap(), "10.0.0.2:7801".parse().unwrap());
        let ends = Ends { own, peer, pair: String::new() };
        assert_eq!(ends.addresses(), ["ipv6:[fd00::1]:7800", "ipv4:10.0.0.2:7801"]);
        assert_eq!(rate_options(1)[1], "--c-max-rate=250k");
        assert_eq!(rate_options(u64::MAX)[1], "--c-max-rate=4194304k");
    }
}
