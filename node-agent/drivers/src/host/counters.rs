//! The kernel's usage counters of this machine, of a process and of its taps (proc(5)), and their rates.
//!
//! A counter that cannot be read is 0. Reading may wait for kernel locks, so async code calls this in a blocking thread.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use proto::v1::ResourceUsage;

use super::{hardware, ksm};

/// The unit of CPU times in `/proc`.
const TICK_MS: u64 = 10;
const PAGE_BYTES: u64 = 4096;
/// The unit of `/sys/block/*/stat`, whatever the device's sector size.
const SECTOR_BYTES: u64 = 512;
const INTERFACES: &str = "/sys/class/net";

/// The previous sample, from which rates are computed.
#[derive(Debug, Default)]
pub struct Rates(Option<(Instant, ResourceUsage)>);

impl Rates {
    /// Fills in the rates since the previous call. They are 0 in the first sample, and for a counter that fell.
    pub fn complete(&mut self, sample: ResourceUsage, now: Instant) -> ResourceUsage {
        let Some((then, before)) = self.0.replace((now, sample)) else { return sample };
        let elapsed_ms = now.saturating_duration_since(then).as_millis().max(1);
        let rate = |counter: fn(&ResourceUsage) -> u64| {
            let more = counter(&sample).saturating_sub(counter(&before));
            u64::try_from(u128::from(more) * 1000 / elapsed_ms).unwrap_or(u64::MAX)
        };
        ResourceUsage {
            cpu_milli: rate(|it| it.cpu_time_ms),
            disk_read_bytes_s: rate(|it| it.disk_read_bytes),
            disk_written_bytes_s: rate(|it| it.disk_written_bytes),
            network_received_bytes_s: rate(|it| it.network_received_bytes),
            network_sent_bytes_s: rate(|it| it.network_sent_bytes),
            ..sample
        }
    }
}

/// The counters of this machine, without rates.
pub fn machine() -> ResourceUsage {
    let available_bytes = hardware::memory_available_bytes();
    let memory_total_bytes = hardware::memory_total_bytes();
    let mut usage = ResourceUsage {
        uptime_s: super::clock::boottime_ns() / 1_000_000_000,
        cpu_time_ms: busy_ms(&text(Path::new("/proc/stat"))),
        memory_used_bytes: memory_total_bytes.saturating_sub(available_bytes),
        memory_total_bytes,
        ksm_saved_bytes: number(&Path::new(ksm::SYSFS).join("pages_sharing")) * PAGE_BYTES,
        ..ResourceUsage::default()
    };
    add_devices(&mut usage, Path::new("/sys/block"), Path::new(INTERFACES));
    usage
}

/// The time in which CPUs were neither idle nor waiting. Guest time is part of user time.
fn busy_ms(stat: &str) -> u64 {
    let ticks = numbers(stat.lines().next().unwrap_or_default().trim_start_matches("cpu"));
    // user, nice, system, irq, softirq
    [0, 1, 2, 5, 6].into_iter().filter_map(|at| ticks.get(at)).sum::<u64>() * TICK_MS
}

/// Adds the physical disks and NICs. Bridges, bonds and mapped devices would count the same bytes again.
fn add_devices(usage: &mut ResourceUsage, disks: &Path, interfaces: &Path) {
    for disk in physical(disks) {
        if let [reads, _, read, _, writes, _, written, ..] = numbers(&text(&disk.join("stat")))[..]
        {
            usage.disk_reads += reads;
            usage.disk_read_bytes += read * SECTOR_BYTES;
            usage.disk_writes += writes;
            usage.disk_written_bytes += written * SECTOR_BYTES;
        }
    }
    for interface in physical(interfaces) {
        let (received, sent) = traffic(&interface);
        usage.network_received_bytes += received;
        usage.network_sent_bytes += sent;
    }
}

fn physical(class: &Path) -> Vec<PathBuf> {
    // The paths of a multipath NVMe namespace are hidden, and counted by the namespace.
    let counts = |path: &PathBuf| path.join("device").exists() && number(&path.join("hidden")) == 0;
    entries(class).filter(counts).collect()
}

/// The bytes that an interface has received and sent.
fn traffic(interface: &Path) -> (u64, u64) {
    let counter = |name: &str| number(&interface.join("statistics").join(name));
    (counter("rx_bytes"), counter("tx_bytes"))
}

/// The CPU time and resident memory of a process. `None`: it has ended.
pub fn process(pid: u32) -> Option<ResourceUsage> {
    let (ticks, pages) = process_stat(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)?;
    Some(ResourceUsage {
        cpu_time_ms: ticks.saturating_mul(TICK_MS),
        memory_used_bytes: pages.saturating_mul(PAGE_BYTES),
        ..ResourceUsage::default()
    })
}

/// User and system time in ticks, and resident pages: fields 14, 15 and 24, counted after the name,
/// which may hold anything.
pub fn process_stat(stat: &str) -> Option<(u64, u64)> {
    let (_, after_name) = stat.rsplit_once(')')?;
    let fields: Vec<&str> = after_name.split_whitespace().collect();
    let number = |field: usize| fields.get(field - 3)?.parse::<u64>().ok();
    Some((number(14)?.saturating_add(number(15)?), number(24)?))
}

/// The taps that a process holds, by name, each with the `fdinfo` file of one of its descriptors. Only the
/// kernel sees all their traffic, because vhost-net bypasses the process.
#[derive(Debug, Default)]
pub struct Taps(BTreeMap<String, PathBuf>);

impl Taps {
    /// The bytes that the guest has received and sent. Searches the descriptors only if fewer than `nics` taps are known.
    pub fn traffic(&mut self, pid: u32, nics: usize) -> (u64, u64) {
        self.traffic_in(Path::new(&format!("/proc/{pid}/fdinfo")), Path::new(INTERFACES), nics)
    }

    fn traffic_in(&mut self, descriptors: &Path, interfaces: &Path, nics: usize) -> (u64, u64) {
        // The name of an unplugged tap is soon given to another VM's.
        self.0.retain(|name, fdinfo| tap_name(fdinfo).as_ref() == Some(name));
        if self.0.len() < nics {
            let files = entries(descriptors);
            self.0 = files.filter_map(|fdinfo| Some((tap_name(&fdinfo)?, fdinfo))).collect();
        }
        // A tap sends what its guest receives.
        let taps = self.0.keys().map(|name| traffic(&interfaces.join(name)));
        taps.fold((0, 0), |sum, (received, sent)| (sum.0 + sent, sum.1 + received))
    }
}

fn tap_name(fdinfo: &Path) -> Option<String> {
    let info = text(fdinfo);
    let name = info.lines().find_map(|line| line.strip_prefix("iff:"))?.trim();
    (!name.is_empty()).then(|| name.to_owned())
}

fn entries(directory: &Path) -> std::vec::IntoIter<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).collect::<Vec<_>>().into_iter()
}

fn text(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

fn number(path: &Path) -> u64 {
    text(path).trim().parse().unwrap_or(0)
}

fn numbers(line: &str) -> Vec<u64> {
    line.split_whitespace().map_while(|word| word.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn rates_are_per_second_and_never_negative() {
        let sample = |cpu_time_ms, disk_read_bytes, network_sent_bytes| ResourceUsage {
            cpu_time_ms,
            disk_read_bytes,
            network_sent_bytes,
            ..ResourceUsage::default()
        };
        let (mut rates, start) = (Rates::default(), Instant::now());
        assert_eq!(rates.complete(sample(900, 100, 50), start), sample(900, 100, 50));
        let next = rates.complete(sample(8400, 5100, 0), start + Duration::from_secs(5));
        assert_eq!((next.cpu_milli, next.disk_read_bytes_s), (1500, 1000));
        assert_eq!((next.network_sent_bytes_s, next.disk_read_bytes), (0, 5100));
    }

    #[test]
    fn idle_stolen_and_guest_time_are_not_added() {
        assert_eq!(busy_ms("cpu  1 2 4 1000 1000 8 16 1000 1000 0\ncpu0 1 1 1\n"), 310);
        assert_eq!(busy_ms(""), 0);
    }

    fn tree(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for (path, content) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
        root
    }

    #[test]
    fn a_tap_counts_once_from_the_guests_side_and_only_while_it_is_held() {
        let queue = "pos:\t0\nflags:\t02100002\niff:\thftap0\n";
        let root = tree(&[
            ("fd/3", "pos:\t0\n"),
            ("fd/4", queue),
            ("fd/5", queue),
            ("net/hftap0/statistics/rx_bytes", "100\n"),
            ("net/hftap0/statistics/tx_bytes", "30\n"),
        ]);
        let (fd, net, mut taps) =
            (root.path().join("fd"), root.path().join("net"), Taps::default());
        assert_eq!(taps.traffic_in(&fd, &net, 1), (30, 100));
        fs::remove_dir_all(&fd).unwrap();
        assert_eq!(taps.traffic_in(&fd, &net, 0), (0, 0));
    }

    #[test]
    fn only_physical_devices_count() {
        let sys = tree(&[
            ("block/sda/device", ""),
            ("block/sda/stat", "   7   0   10   0   3   0   4   0   0\n"),
            ("block/dm-0/stat", "7 0 10 0 3 0 4 0 0\n"),
            ("net/eth0/device", ""),
            ("net/eth0/statistics/rx_bytes", "100\n"),
            ("net/eth0/statistics/tx_bytes", "30\n"),
            ("net/br0/statistics/rx_bytes", "100\n"),
        ]);
        let mut usage = ResourceUsage::default();
        add_devices(&mut usage, &sys.path().join("block"), &sys.path().join("net"));
        assert_eq!((usage.disk_reads, usage.disk_read_bytes), (7, 5120));
        assert_eq!((usage.disk_writes, usage.disk_written_bytes), (3, 2048));
        assert_eq!((usage.network_received_bytes, usage.network_sent_bytes), (100, 30));
    }
}
