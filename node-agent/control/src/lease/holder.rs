//! Which machine this is, since its last boot: what tells it from another one with a copy of its disk.

use std::io;
use std::path::{Path, PathBuf};

use proto::record::LeaseHolder;
use ring::digest::{SHA256, digest};

use crate::host::clock::boot_id;

/// Names the run folder for as long as it lasts.
const NAME: &str = "run-id";

/// This machine, with the run folder that the one agent of it holds.
///
/// # Errors
/// If the run folder cannot be given a name.
pub fn this_machine(run_dir: &Path) -> io::Result<LeaseHolder> {
    let boot = boot_id();
    let path = run_dir.join(NAME);
    let present = std::fs::read_to_string(&path).unwrap_or_default();
    let run = match present.trim().split_once(' ') {
        Some((of, run)) if of == boot && !run.is_empty() => run.to_owned(),
        _ => {
            let run = uuid::Uuid::new_v4().to_string();
            let new = run_dir.join(format!("{NAME}.new"));
            std::fs::write(&new, format!("{boot} {run}\n"))?;
            std::fs::rename(new, path)?;
            run
        }
    };
    Ok(LeaseHolder { machine: machine(Path::new("/sys")), boot, run })
}

/// A digest of the addresses of its network interfaces (those that are devices) and of its board's
/// number; empty if it has neither. A machine whose interfaces change counts as another one.
fn machine(sys: &Path) -> String {
    let read = |path: &Path| std::fs::read_to_string(path).unwrap_or_default().trim().to_owned();
    let interfaces = std::fs::read_dir(sys.join("class/net")).into_iter().flatten().flatten();
    let devices = interfaces.map(|it| it.path()).filter(|it| it.join("device").exists());
    // An interface in a bond shows the bond's address, which is that of whichever came first.
    let address = |it: PathBuf| match read(&it.join("bonding_slave/perm_hwaddr")) {
        own if own.is_empty() => read(&it.join("address")),
        own => own,
    };
    let mut parts: Vec<String> = devices.map(address).collect();
    parts.sort_unstable();
    parts.push(read(&sys.join("class/dmi/id/product_uuid")));
    parts.retain(|part| !part.is_empty());
    if parts.is_empty() {
        return String::new();
    }
    let digest = digest(&SHA256, parts.join(" ").as_bytes());
    digest.as_ref()[..16].iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_folder_keeps_its_name_until_the_next_boot() {
        let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let first = this_machine(one.path()).unwrap();
        assert_eq!(this_machine(one.path()).unwrap(), first, "the next agent");
        let copy = this_machine(other.path()).unwrap();
        assert!(copy != first && !copy.is_reboot_of(&first), "both may run");
        std::fs::write(one.path().join(NAME), "a-former-boot 1234\n").unwrap();
        assert_ne!(this_machine(one.path()).unwrap().run, "1234");
    }

    #[test]
    fn a_machine_is_known_by_its_interfaces_and_its_board() {
        let sys = tempfile::tempdir().unwrap();
        let interface = |name: &str, address: &str, is_device: bool| {
            let own = sys.path().join("class/net").join(name);
            std::fs::create_dir_all(if is_device { own.join("device") } else { own.clone() })
                .unwrap();
            std::fs::write(own.join("address"), format!("{address}\n")).unwrap();
        };
        assert_eq!(machine(sys.path()), "");
        interface("br0", "52:54:00:00:00:99", false);
        assert_eq!(machine(sys.path()), "", "a bridge is made anew at each boot");
        interface("eth0", "52:54:00:00:00:01", true);
        let one = machine(sys.path());
        assert_eq!(one.len(), 32);
        interface("eth0", "52:54:00:00:00:02", true);
        assert_ne!(machine(sys.path()), one);
        let bonded = sys.path().join("class/net/eth0/bonding_slave");
        std::fs::create_dir(&bonded).unwrap();
        std::fs::write(bonded.join("perm_hwaddr"), "52:54:00:00:00:01\n").unwrap();
        assert_eq!(machine(sys.path()), one);
    }
}
