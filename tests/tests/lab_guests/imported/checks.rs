//! What is checked in an imported guest that has booted.

use std::fs;
use std::sync::PoisonError;
use std::time::Duration;

use anyhow::{Context, ensure};
use tests::lab::migration::HASTY;
use tests::lab::wait_until;

use super::sources::{PASSWORD_HASH, Source, address};
use super::{MTU, Subject};

const SOON: Duration = Duration::from_secs(60);
const PINGS: u64 = 3;
/// Fills a packet of the network's MTU.
const PING_BYTES: u32 = MTU - 28;
const ADDED_MIB: u64 = 256;

type Check = fn(&Subject<'_>) -> anyhow::Result<()>;

/// In order: the usage includes the pings, and the grown disk migrates.
pub(super) const CHECKS: [(&str, Check); 7] = [
    ("vm exec", exec),
    ("cloud-init and MTU", settings),
    ("VLAN", vlan),
    ("trunk", trunk),
    ("usage", usage),
    ("disk resize", grow),
    ("migration", migrate),
];

/// Waits until the guest agent answers.
pub(super) fn boot_id(subject: &Subject<'_>) -> anyhow::Result<String> {
    let mut answer = Ok(String::new());
    let waited = wait_until(SOON, "the guest agent answers", || {
        answer = subject.guest("read id </proc/sys/kernel/random/boot_id; echo $id");
        Ok(answer.is_ok())
    });
    answer.and_then(|id| waited.map(|()| id))
}

fn exec(subject: &Subject<'_>) -> anyhow::Result<()> {
    let script = "read word; echo \"out $word\"; echo err >&2; exit 7";
    let arguments = ["vm", "exec", subject.source.name, "--stdin", "--", "sh", "-c", script];
    let ran = subject.ctl_output(&arguments, b"in\n")?;
    ensure!(ran.code == 7 && ran.stdout == "out in\n" && ran.stderr == "err\n", "{ran:?}");
    Ok(())
}

fn settings(subject: &Subject<'_>) -> anyhow::Result<()> {
    let Source { name, user, .. } = subject.source;
    let found = subject.guest(&format!(
        "cat /proc/sys/kernel/hostname /sys/class/net/e*/mtu; grep ^{user}: /etc/shadow || :"
    ))?;
    let expected = format!("{name}\n{MTU}\n{user}:{PASSWORD_HASH}:");
    ensure!(found.starts_with(&expected), "expected\n{expected}\nbut the guest has\n{found}");
    Ok(())
}

fn vlan(subject: &Subject<'_>) -> anyhow::Result<()> {
    answers_only_on(subject, subject.source.vlan)
}

fn trunk(subject: &Subject<'_>) -> anyhow::Result<()> {
    let Some(id) = subject.source.trunk else { return Ok(()) };
    // Without arp_ignore, Linux answers for all of its addresses on each interface.
    subject.guest(&format!(
        "echo 1 >/proc/sys/net/ipv4/conf/all/arp_ignore
         ip link add link eth0 name tagged up type vlan id {id}
         ip address add {}/24 dev tagged",
        address(id)
    ))?;
    answers_only_on(subject, id)
}

/// The other node reaches the guest with frames that have this tag on the wire. The guest's own node
/// does not reach it without a tag.
fn answers_only_on(subject: &Subject<'_>, id: u16) -> anyhow::Result<()> {
    let (lab, owner) = (subject.lab, subject.owner()?);
    let (other, guest, interface) = (3 - owner, address(id), format!("vlan{id}"));
    // With -D, the request needs no address, and the exit code is 1 after a reply.
    let arp = |node: u32, interface: &str| {
        lab.sh(node, &format!("arping -D -c 3 -w 4 -I {interface} {guest} || [ $? = 1 ]"))
    };
    let uplink = "$(ls /sys/class/net/hfbr0/brif | grep ^eth)";
    let add = format!(
        "ip link add link {uplink} name {interface} type vlan id {id} && \
         ip address add 10.77.{id}.{other}/24 dev {interface} && ip link set {interface} up"
    );
    lab.sh(other, &add)?;
    let reached = wait_until(SOON, &format!("{guest} answers on VLAN {id} with its MAC"), || {
        Ok(arp(other, &interface)?.contains(subject.source.mac))
    });
    let ping = format!("ping -c {PINGS} -W 10 -s {PING_BYTES} {guest}");
    let reached = reached.and_then(|()| lab.sh(other, &ping));
    // It would take this VLAN's frames from the bridge when the VM comes to that node.
    lab.exec(other, &["ip", "link", "delete", &interface])?;
    reached.with_context(|| {
        format!("the guest's interfaces: {:?}", subject.guest("ip -d address; ip -s link"))
    })?;
    let untagged = arp(owner, "hfbr0")?;
    ensure!(untagged.contains("Received 0 "), "it answers without a tag: {untagged}");
    Ok(())
}

fn usage(subject: &Subject<'_>) -> anyhow::Result<()> {
    let Source { name, node, .. } = *subject.source;
    let read_bytes = 512 * subject.guest_number("set -- $(cat /sys/block/vda/stat); echo $3")?;
    let ping_bytes = u64::from(PING_BYTES);
    let what = format!("the usage includes the {read_bytes} bytes that the guest has read");
    let (vm, _) = subject.lab.wait_vm(node, name, SOON, &what, |vm| {
        vm.usage.as_ref().is_some_and(|usage| {
            // The boot loader's reads count too.
            (read_bytes..read_bytes + (128 << 20)).contains(&usage.disk_read_bytes)
                && usage.network_received_bytes.min(usage.network_sent_bytes) > ping_bytes
                && usage.memory_used_bytes > 64 << 20
                && [usage.disk_written_bytes, usage.cpu_time_ms, usage.uptime_s]
                    .iter()
                    .all(|it| *it > 0)
        })
    })?;
    subject.say(format_args!("{:?}", vm.usage));
    Ok(())
}

fn grow(subject: &Subject<'_>) -> anyhow::Result<()> {
    let root_bytes = || subject.guest_number("echo $(($(stat -f -c '%b * %S' /)))");
    let before_bytes = root_bytes()?;
    let disk_bytes = fs::metadata(subject.image())?.len() + (ADDED_MIB << 20);
    subject.vm_command(&["disk", "resize"], &["0", &format!("+{ADDED_MIB}MiB")])?;
    wait_until(SOON, &format!("the guest sees a disk of {disk_bytes} bytes"), || {
        Ok(512 * subject.guest_number("cat /sys/block/vda/size")? == disk_bytes)
    })?;
    subject.say(subject.guest("growpart /dev/vda 1; resize2fs /dev/vda1")?);
    // The file system keeps a part for its tables.
    let added_mib = root_bytes()?.saturating_sub(before_bytes) >> 20;
    ensure!(added_mib > ADDED_MIB * 9 / 10, "the root file system has grown by {added_mib} MiB");
    Ok(())
}

fn migrate(subject: &Subject<'_>) -> anyhow::Result<()> {
    let (before, target) = (boot_id(subject)?, 3 - subject.owner()?);
    subject.guest("mkfifo /run/moved")?;
    let pid = subject.vm_command(&["exec"], &["--no-wait", "--", "cat", "/run/moved"])?;
    let figures = {
        let _alone = subject.migrating.lock().unwrap_or_else(PoisonError::into_inner);
        subject.vm_command(&["migrate"], &[&format!("node{target}"), HASTY[0], HASTY[1]])?
    };
    subject.say(figures);
    ensure!(subject.owner()? == target, "it is not on node{target}");
    ensure!(boot_id(subject)? == before, "the guest has restarted");
    answers_only_on(subject, subject.source.vlan)?;

    let last = fs::metadata(subject.image())?.len() / 512 - 1;
    let read = format!("dd if=/dev/vda skip={last} iflag=direct status=none | wc -c");
    ensure!(subject.guest_number(&read)? == 512, "the guest cannot read its disk's last sector");
    subject.guest("echo moved >/run/moved")?;
    let output = subject.vm_command(&["exec"], &["--timeout", "1m", "--pid", pid.trim()])?;
    ensure!(output == "moved\n", "the command from before the migration printed `{output}`");
    Ok(())
}

pub(super) fn reboot(subject: &Subject<'_>) -> anyhow::Result<()> {
    let before = boot_id(subject)?;
    subject.vm_command(&["reboot"], &["--limit", "3min"])?;
    subject.wait_booted()?;
    ensure!(boot_id(subject)? != before, "the guest has not restarted");
    answers_only_on(subject, subject.source.vlan)
}
