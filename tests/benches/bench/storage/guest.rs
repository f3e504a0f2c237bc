//! A Linux guest with the node's fio, under Holdfast or under QEMU.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;
use tests::lab::{Lab, assets, wait_until};

use super::{NODE, POOL, fio, sh};
use crate::qemu::copy_for_nodes;

/// The name of Holdfast's VM.
pub(super) const VM: &str = "fio";
const MEMORY_MIB: u32 = 320;
const BOOT: Duration = Duration::from_secs(180);
/// See `deploy/guest/shell`.
const PORT: u16 = 7000;

pub(super) struct Guest<'a> {
    lab: &'a Lab,
    pub(super) name: &'static str,
    address: &'static str,
}

/// Puts QEMU and the guest's boot files into `/shared/qemu`.
pub(super) fn prepare(lab: &Lab) -> anyhow::Result<()> {
    let directory = lab.shared().join("qemu");
    copy_for_nodes(&directory)?;
    let status = Command::new(assets::repository().join("deploy/guest/shell"))
        .args(["shell.cpio", "guest.cpio"].map(|file| directory.join(file)))
        .status()?;
    ensure!(status.success(), "deploy/guest/shell failed ({status})");
    Ok(())
}

impl<'a> Guest<'a> {
    /// An HA VM with a disk in the pool.
    pub(super) fn under_holdfast(lab: &'a Lab, disk_mib: u32) -> anyhow::Result<Self> {
        let guest = Self { lab, name: "Holdfast", address: "10.77.0.101" };
        lab.ctl(NODE, &["network", "create", "lan", "--bridge", "hfbr0"])?;
        for (file, kind) in [("vmlinuz", "kernel"), ("shell.cpio", "initrd")] {
            let path = format!("/shared/qemu/{file}");
            lab.ctl(NODE, &["image", "import", &path, "--pool", POOL, "--kind", kind])?;
        }
        let cmdline = guest.cmdline();
        let document = format!(
            "name = \"{VM}\"\ncpus = 1\nmemory = \"{MEMORY_MIB}MiB\"\n\
             [boot]\nkernel = \"{POOL}/vmlinuz\"\ninitrd = \"{POOL}/shell.cpio\"\n\
             cmdline = \"{cmdline}\"\n[[nics]]\nnetwork = \"lan\"\n\
             [[disks]]\nimage = \"{POOL}/{VM}.raw\"\nsize = \"{disk_mib}MiB\"\n\
             [ha]\nenabled = true\n"
        );
        lab.create_vm(NODE, VM, &document, Some(NODE))?;
        guest.install_fio()
    }

    /// With `cache=directsync`, each write is flushed before it completes.
    pub(super) fn under_qemu(lab: &'a Lab, device: &str) -> anyhow::Result<Self> {
        let guest = Self { lab, name: "QEMU", address: "10.77.0.102" };
        let cmdline = guest.cmdline();
        let script = format!(
            "modprobe -a tun vhost_net; cd /shared/qemu; install plug /var/lib/plug
             ./ld-linux-x86-64.so.2 --library-path $PWD ./qemu-system-x86_64 \
             -L $PWD -M q35,smm=off,sata=off \
             -accel kvm -cpu host,svm=off,vmx=off -nodefaults -no-user-config -display none \
             -name qemu,process=qemu,debug-threads=on -m {MEMORY_MIB} -kernel vmlinuz -initrd shell.cpio \
             -append '{cmdline}' -serial file:/shared/qemu.log \
             -drive file={device},format=raw,if=none,id=disk,cache=directsync,aio=native \
             -device virtio-blk-pci,drive=disk \
             -netdev tap,id=lan,script=/var/lib/plug,downscript=no,vhost=on \
             -device virtio-net-pci,netdev=lan,mac=52:54:00:77:03:01,romfile= \
             -daemonize -pidfile /run/qemu.pid"
        );
        sh(lab, NODE, &script)?;
        let console = || std::fs::read_to_string(lab.shared().join("qemu.log")).unwrap_or_default();
        guest.install_fio().with_context(console)
    }

    fn cmdline(&self) -> String {
        format!("console=ttyS0 quiet panic=-1 guest.address={}/24", self.address)
    }

    fn install_fio(self) -> anyhow::Result<Self> {
        let listens = format!("sleep 1; nc -z -w 2 {} {PORT}", self.address);
        wait_until(BOOT, &format!("the guest answers under {}", self.name), || {
            Ok(sh(self.lab, NODE, &listens).is_ok())
        })?;
        let files = "/usr/bin/fio $(ldd /usr/bin/fio | grep -o '/[^ ]*')";
        let archive = format!("tar -chP -b 256 --transform 's|.*/||' {files}");
        self.run("mkdir /fio; tar -x -C /fio; cat >/dev/null", &archive)?;
        Ok(self)
    }

    /// Runs a command in the guest. Its input is the output of a command in the node.
    fn run(&self, command: &str, input: &str) -> anyhow::Result<String> {
        let line = format!("(echo '{command}'; {input}) | nc -N {} {PORT}", self.address);
        let answer = sh(self.lab, NODE, &line)?;
        let output = answer.strip_suffix("exit 0\n").map(str::to_owned);
        output.with_context(|| format!("under {}: {command}: {answer}", self.name))
    }

    /// Runs jobs one after the other, and returns their results.
    pub(super) fn fio(&self, jobs: &[String]) -> anyhow::Result<Value> {
        let jobs: Vec<_> = jobs.iter().map(|job| format!("--name=job --stonewall {job}")).collect();
        let command = format!(
            "/fio/ld-linux-x86-64.so.2 --library-path /fio /fio/fio --output-format=json \
             --max-jobs=16 --thread --clocksource=clock_gettime --filename=/dev/vda --direct=1 \
             --ioengine=libaio {}",
            jobs.join(" ")
        );
        fio::results(&self.run(&command, "true")?)
    }
}
