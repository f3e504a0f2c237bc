//! What a container's VM boots with: the kernel's command line, and the disk with its settings.
//!
//! Invariant: the disk has the same size on every node, and names the same serial numbers for as long
//! as the VM runs.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use nix::sys::memfd::{MFdFlags, memfd_create};
use proto_guest::container::{BOOT_SERIAL, Boot, HealthCheck, Mount, Nic, Restart, Share};
use proto_types::{
    CloudInitSpec, ContainerKind, ContainerSpec, HealthCheckSpec, PREVIOUS_ROOT, RestartPolicy,
    TimeSpan, VmId, VmSpec, format_mac,
};
use vmm_core::virtio::{BlockConfig, Image};

use super::BoxError;
use super::cloud_init_files::with_overlays;
use super::launch::Launch;

/// The parameters after the first four skip the kernel's self-tests and the probes for devices that `virt`
/// lacks. Virtio needs no bounce buffer, which would take 64 MiB of a large guest. udev must not rename `eth0`.
/// The files of tracefs would take 9 MiB.
pub(super) const CMDLINE: &str = "console=ttyS0 quiet panic=1 memhp_default_state=online_movable \
    cryptomgr.notests no_timer_check 8250.nr_uarts=1 i8042.nokbd i8042.noaux swiotlb=noforce net.ifnames=0 \
    initcall_blacklist=tracer_init_tracefs,ftrace_check_for_weak_functions";

/// The largest document fits, even if JSON escapes all of its text. The zeros take no memory.
const DISK_BYTES: u64 = 4 << 20;

/// The serial number of a disk with `mount`. Hot-plug renumbers the other disks, and can give two of them
/// the same serial number. These disks are never hot-plugged, so their rank among each other is stable.
pub(super) fn serial(spec: &VmSpec, image: &str) -> Option<String> {
    let mut mounted = spec.disks.iter().filter(|disk| disk.mount.is_some());
    mounted.position(|disk| disk.image == image).map(|rank| format!("mount{rank}"))
}

/// The disk with the container's [`Boot`].
pub(super) fn disk(launch: &Launch, container: &ContainerSpec) -> Result<BlockConfig, BoxError> {
    let macs: Vec<[u8; 6]> = launch.nics.iter().map(|nic| nic.mac).collect();
    let json = serde_json::to_vec(&boot(&launch.spec, container, launch.vm_id, &macs))?;
    if json.len() as u64 >= DISK_BYTES {
        return Err("the container's settings exceed 4 MiB: shorten `[container]`".into());
    }
    let file = File::from(memfd_create(BOOT_SERIAL, MFdFlags::MFD_CLOEXEC)?);
    file.set_len(DISK_BYTES)?;
    file.write_all_at(&json, 0)?;
    let image = Image::from_file(file, Path::new(BOOT_SERIAL), true)?;
    Ok(BlockConfig { image, serial: BOOT_SERIAL.to_owned() })
}

fn boot(spec: &VmSpec, container: &ContainerSpec, vm_id: VmId, macs: &[[u8; 6]]) -> Boot {
    let hostname = container.hostname.as_deref().unwrap_or(spec.name.as_str());
    let keys = container.ssh_keys.iter().map(|key| key.trim_start_matches('\u{feff}').trim_end());
    Boot {
        id: vm_id.to_string(),
        application: container.kind == ContainerKind::Application,
        hostname: hostname.trim_end_matches('.').to_owned(),
        mounts: mounts(spec),
        shares: shares(spec),
        nics: nics(spec, container, macs),
        own_network: container.own_network,
        dns: container.dns.clone(),
        search: container.search.clone(),
        ssh_keys: keys.map(str::to_owned).collect(),
        password_hash: container.password_hash.clone(),
        entrypoint: container.entrypoint.clone(),
        command: container.command.clone(),
        env: container.env.clone(),
        user: container.user.clone(),
        workdir: container.workdir.clone(),
        stop_signal: container.stop_signal.clone(),
        stop_timeout_ms: container.stop_timeout_ms(),
        restart: match container.restart {
            None | Some(RestartPolicy::Always) => Restart::Always,
            Some(RestartPolicy::OnFailure) => Restart::OnFailure,
            Some(RestartPolicy::Never) => Restart::Never,
        },
        health: container.health.as_ref().map(health),
    }
}

/// A path sorts before the paths below it.
fn mounts(spec: &VmSpec) -> Vec<Mount> {
    let mounts = spec.disks.iter().filter_map(|disk| {
        let path = disk.mount.clone().filter(|path| path != PREVIOUS_ROOT)?;
        Some(Mount { serial: serial(spec, &disk.image)?, path, readonly: disk.readonly })
    });
    let mut mounts: Vec<Mount> = mounts.collect();
    mounts.sort_by(|a, b| a.path.cmp(&b.path));
    mounts
}

fn shares(spec: &VmSpec) -> Vec<Share> {
    let shares = spec.shares.iter().filter_map(|share| {
        let (tag, path) = (share.mapping.to_string(), share.mount.clone()?);
        Some(Share { tag, path, readonly: share.readonly })
    });
    let mut shares: Vec<Share> = shares.collect();
    shares.sort_by(|a, b| a.path.cmp(&b.path));
    shares
}

fn nics(spec: &VmSpec, container: &ContainerSpec, macs: &[[u8; 6]]) -> Vec<Nic> {
    let mut nics: Vec<Nic> =
        macs.iter().map(|mac| Nic { mac: format_mac(*mac), ..Nic::default() }).collect();
    if container.own_network {
        return nics;
    }
    let stated = CloudInitSpec { addresses: container.addresses.clone(), ..Default::default() };
    let entries = with_overlays(&stated, &spec.nics).addresses;
    if let Some(first) = nics.first_mut().filter(|_| entries.is_empty()) {
        first.addresses.push("dhcp".to_owned());
    }
    for ((number, nic), card) in (0_u32..).zip(&mut nics).zip(&spec.nics) {
        for entry in entries.iter().filter(|entry| entry.nic == number) {
            match card.ip6.filter(|_| entry.address == "dhcp6") {
                // The init has no DHCPv6 client. The routes come from the overlay's advertisements.
                Some(leased) => nic.addresses.extend([format!("{leased}/128"), "auto".to_owned()]),
                None => nic.addresses.push(entry.address.clone()),
            }
            nic.gateways.extend(entry.gateway.clone());
        }
        nic.addresses.dedup();
    }
    nics
}

fn health(check: &HealthCheckSpec) -> HealthCheck {
    HealthCheck {
        command: check.command.clone(),
        interval_ms: check.interval.map_or(30_000, TimeSpan::as_ms),
        timeout_ms: check.timeout.map_or(30_000, TimeSpan::as_ms),
        start_period_ms: check.start_period.map_or(0, TimeSpan::as_ms),
        retries: check.retries.unwrap_or(3),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOT: &str = "disks = [{ image = 'p/a', mount = '/' }]";

    fn boot_of(keys: &str) -> Boot {
        let text = format!("name = 'web'\nmemory = '1GiB'\ncontainer.kind = 'application'\n{keys}");
        let spec = VmSpec::parse(&text).unwrap();
        let vm_id = VmId(uuid::Uuid::from_u128(7));
        let macs: Vec<[u8; 6]> = (0..spec.nics.len()).map(|index| vm_id.mac(index)).collect();
        boot(&spec, spec.container.as_ref().unwrap(), vm_id, &macs)
    }

    #[test]
    fn parents_are_mounted_first_and_other_disks_change_no_serial_number() {
        let mounts = |other: &str| {
            let boot = boot_of(&format!(
                "disks = [{{ image = 'p/a', mount = '/a/b' }}, {other} \
                 {{ image = 'p/b', mount = 'previous' }}, {{ image = 'p/c', mount = '/a' }}, \
                 {{ image = 'p/d', mount = '/' }}]"
            ));
            boot.mounts.iter().map(|it| format!("{} {}", it.serial, it.path)).collect::<Vec<_>>()
        };
        assert_eq!(mounts(""), ["mount3 /", "mount2 /a", "mount0 /a/b"]);
        assert_eq!(mounts("{ image = 'p/other' },"), mounts(""));
    }

    #[test]
    fn nics_get_their_addresses_or_dhcp() {
        let configured = |second: &str, keys: &str| {
            let nics = format!("nics = [{{ network = 'a' }}, {{ network = 'b'{second} }}]");
            let nics = boot_of(&format!("{ROOT}\n{nics}\n{keys}")).nics.into_iter();
            nics.map(|nic| [nic.addresses, nic.gateways].concat().join(" ")).collect::<Vec<_>>()
        };
        let overlay = ", ip = '10.0.0.2', ip6 = 'fd00::2'";
        let fixed =
            "container.addresses = [{ nic = 1, address = '10.0.0.2/8', gateway = '10.0.0.1' }]";
        assert_eq!(configured("", ""), ["dhcp", ""]);
        assert_eq!(configured("", fixed), ["", "10.0.0.2/8 10.0.0.1"]);
        assert_eq!(configured(overlay, ""), ["dhcp", "dhcp fd00::2/128 auto"]);
        assert_eq!(configured(overlay, "container.own_network = true"), ["", ""]);
    }

    #[test]
    fn the_defaults_are_those_of_the_schema() {
        let boot = boot_of(&format!("{ROOT}\ncontainer.health.command = ['true']"));
        assert_eq!((boot.hostname.as_str(), boot.stop_timeout_ms), ("web", 50_000));
        assert_eq!(boot.restart, Restart::Always);
        let HealthCheck { interval_ms, timeout_ms, start_period_ms, retries, .. } =
            boot.health.unwrap();
        assert_eq!((interval_ms, timeout_ms, start_period_ms, retries), (30_000, 30_000, 0, 3));
    }
}
