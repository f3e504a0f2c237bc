//! Three nodes in a cluster, and the pools and VMs that scenarios use. The nodes are Debian machines
//! with an NFS server, or light nodes without one.

use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use proto::v1::{CreateTokenResponse, HaStatus};
use tests::guest::client::Status;
use tests::guest::extents::{Action, Extents};
use tests::guest::records::Record;
use tests::lab::debian::{Debian, EXPORT, Release, SERVER};
use tests::lab::exec::Output;
use tests::lab::guest::Guest;
use tests::lab::scenario::Stage;
use tests::lab::{Lab, Machines, Options, assets, qemu, slowdown, wait_until};

/// The limit for each step. It is longer than the NFS server's lease and grace period of 90 s.
pub(crate) const LIMIT: Duration = Duration::from_secs(240);

/// A pool: a directory of the NFS server, or a pool of block devices.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pool {
    /// `--kind shared-dir` on a mount from `/etc/fstab` with default options.
    SharedDir,
    /// `--kind nfs`.
    Nfs,
    /// `--kind nfs --nfs-version 3`.
    Nfs3,
    /// An SMB or CephFS pool with this name, which the scenario creates with [`Site::create_pool`].
    Mounted(&'static str),
    /// `--kind replicated`, with the default settings.
    Replicated,
    /// A block pool with this name, which the scenario creates with [`Site::create_pool`].
    Block(&'static str),
}

impl Pool {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::SharedDir => "dir",
            Self::Nfs => "nfs4",
            Self::Nfs3 => "nfs3",
            Self::Replicated => "data",
            Self::Mounted(name) | Self::Block(name) => name,
        }
    }

    fn is_block(self) -> bool {
        matches!(self, Self::Replicated | Self::Block(_))
    }

    /// The pool's directory on the server.
    pub(crate) fn export(self) -> String {
        format!("{EXPORT}/{}", self.name())
    }
}

/// A VM to start.
#[derive(Debug)]
pub(crate) struct Spec {
    pub(crate) name: &'static str,
    pub(crate) ha: bool,
    pub(crate) disk_mib: u64,
    /// The disk's format: `raw` or `qcow2`.
    pub(crate) format: &'static str,
    /// Settings for the guest's probe.
    pub(crate) cmdline: &'static str,
}

/// An HA VM that writes numbered records.
pub(crate) fn ha(name: &'static str) -> Spec {
    Spec { name, ha: true, disk_mib: 16, format: "raw", cmdline: "" }
}

/// The same without HA.
pub(crate) fn plain(name: &'static str) -> Spec {
    Spec { ha: false, ..ha(name) }
}

/// A started VM.
#[derive(Debug)]
pub(crate) struct Vm {
    pub(crate) guest: Guest,
    pub(crate) pool: Pool,
    /// The guest's current boot.
    pub(crate) boot_id: String,
}

impl Vm {
    pub(crate) fn name(&self) -> &str {
        &self.guest.name
    }

    /// The disk as `pool/name`.
    pub(crate) fn disk(&self) -> String {
        format!("{}/{}.{}", self.pool.name(), self.name(), self.guest.format)
    }

    /// The disk image on the server.
    pub(crate) fn image(&self) -> String {
        format!("{}/{}.{}", self.pool.export(), self.name(), self.guest.format)
    }

    /// The boot id as records hold it.
    pub(crate) fn boot(&self) -> anyhow::Result<[u8; 16]> {
        Ok(u128::from_str_radix(&self.boot_id.replace('-', ""), 16)?.to_be_bytes())
    }
}

#[derive(Debug)]
pub(crate) struct Site {
    pub(crate) lab: Lab,
    /// How long the node lease lasts on the host.
    pub(crate) lease: Duration,
    started: Instant,
    /// The nodes that wait for [`Site::join_others`].
    outsiders: Vec<u32>,
    /// The pools created so far.
    pools: Vec<Pool>,
    /// The last octet of the newest guest's address.
    last_host: u8,
}

impl Stage for Site {
    fn check_whole(&mut self) -> anyhow::Result<()> {
        self.wait_ready()?;
        let left = self.lab.vm_processes()?;
        ensure!(left.is_empty(), "VM processes are left on nodes {left:?}");
        Ok(())
    }
}

impl Site {
    /// Boots nodes that have the package installed, and forms their cluster.
    pub(crate) fn boot(release: Release, lease_ms: u64) -> anyhow::Result<Self> {
        // An emulated node that starts a VM misses Raft's default deadline of 250 ms for seconds.
        let site = Self::boot_machines(release, &Options { lease_ms, ..Options::crowded(3) })?;
        site.form_cluster()?;
        Ok(site)
    }

    /// Boots the machines. Without [`Options::agent`], the nodes have no Holdfast.
    pub(crate) fn boot_machines(release: Release, options: &Options) -> anyhow::Result<Self> {
        let machines = Machines { debian: Some(Debian::new(release)), ..Machines::default() };
        Self::boot_with(&machines, options)
    }

    /// Boots light or Debian machines.
    pub(crate) fn boot_with(machines: &Machines, options: &Options) -> anyhow::Result<Self> {
        let started = Instant::now();
        let image = assets::guest_image()?;
        let mut say = |text: &str| announce(started, text);
        let lab = Lab::up_machines(options, machines, &mut say)?;
        std::fs::copy(image.kernel, lab.shared().join("vmlinuz"))?;
        std::fs::copy(image.initrd, lab.shared().join("guest.cpio"))?;
        std::fs::create_dir(lab.shared().join("pool"))?;
        let lease = slowdown::host_time(Duration::from_millis(options.lease_ms));
        Ok(Self { lab, lease, started, outsiders: Vec::new(), pools: Vec::new(), last_host: 100 })
    }

    /// Forms the cluster and creates the guests' network.
    pub(crate) fn form_cluster(&self) -> anyhow::Result<()> {
        self.lab.form_cluster(&mut |text: &str| self.say(text))?;
        self.lab.ctl(1, &["network", "create", "lan", "--bridge", "hfbr0"])?;
        self.say("the cluster is ready");
        Ok(())
    }

    /// As [`Self::boot`], but only node 1 is in the cluster.
    pub(crate) fn boot_one_member(release: Release, lease_ms: u64) -> anyhow::Result<Self> {
        let mut site = Self::boot_machines(release, &Options { lease_ms, ..Options::crowded(3) })?;
        site.outsiders = vec![2, 3];
        site.lab.wait_agent(1)?;
        site.ctl(1, "cluster init --name lab")?;
        site.ctl(1, "network create lan --bridge hfbr0")?;
        Ok(site)
    }

    pub(crate) fn join_others(&mut self) -> anyhow::Result<()> {
        for node in std::mem::take(&mut self.outsiders) {
            let token: CreateTokenResponse =
                self.lab.ctl_json(1, &["cluster", "token", "create"])?;
            self.lab.ctl(node, &["cluster", "join", &token.token, "--timeout", "2m"])?;
            self.say(&format!("node{node} has joined"));
        }
        self.wait_ready()
    }

    pub(crate) fn members(&self) -> Vec<u32> {
        self.lab.numbers().into_iter().filter(|node| !self.outsiders.contains(node)).collect()
    }

    /// Prints a line with the site's age.
    pub(crate) fn say(&self, text: &str) {
        announce(self.started, text);
    }

    /// Waits until all machines have booted, all nodes are online, all NFS pools are mounted, and all
    /// replicated disks are in sync.
    pub(crate) fn wait_ready(&self) -> anyhow::Result<()> {
        self.lab.machines().into_iter().try_for_each(|number| self.wait_booted(number))?;
        self.lab.wait_healthy(1)?;
        let mut mounted = self.pools.iter().filter(|pool| !pool.is_block());
        mounted.try_for_each(|pool| self.wait_mounted(*pool))?;
        self.wait_replicated()
    }

    /// Waits until a machine has booted.
    pub(crate) fn wait_booted(&self, number: u32) -> anyhow::Result<()> {
        match self.lab.state().debian {
            Some(_) => self.lab.wait_booted(number),
            None => self.lab.wait_up(number, LIMIT),
        }
    }

    fn wait_replicated(&self) -> anyhow::Result<()> {
        if !self.pools.iter().any(|pool| pool.is_block()) {
            return Ok(());
        }
        let mut disks = Vec::new();
        let waited = wait_until(LIMIT, "all replicated disks are in sync", || {
            let Ok(status) = self.lab.ctl_json::<HaStatus>(1, &["ha", "status"]) else {
                return Ok(false);
            };
            disks = status.replicated_disks;
            Ok(disks.iter().all(|disk| disk.state == "in-sync"))
        });
        waited.with_context(|| format!("{disks:?}"))
    }

    /// The machine that talks to guests: the server, or else the first node that has power.
    fn observer(&self) -> anyhow::Result<u32> {
        let mut machines = self.lab.machines().into_iter();
        machines.find(|number| self.lab.is_on(*number).is_ok_and(|on| on)).context("all are off")
    }

    fn wait_mounted(&self, pool: Pool) -> anyhow::Result<()> {
        if let Pool::Mounted(name) = pool {
            let read = format!("cat /mnt/holdfast/{name}/vmlinuz >/dev/null");
            return self.lab.numbers().into_iter().try_for_each(|node| {
                let what = format!("node{node} has mounted pool {name}");
                wait_until(LIMIT, &what, || Ok(self.lab.sh(node, &read).is_ok()))
            });
        }
        let version = if pool == Pool::Nfs3 { "3" } else { "4.2" };
        // Reading the guest's boot files fills the page cache. Otherwise each first start would wait
        // seconds for 20 MB to cross the emulated network.
        let mounted = format!(
            "line=$(grep ':{} .*vers={version},' /proc/mounts) && set -- $line \
             && cat $2/vmlinuz $2/guest.cpio >/dev/null",
            pool.export()
        );
        for node in self.members() {
            let what = format!("node{node} has mounted pool {} with NFS {version}", pool.name());
            wait_until(LIMIT, &what, || Ok(self.lab.sh(node, &mounted).is_ok()))?;
        }
        Ok(())
    }

    /// Creates the pool, with the guest's kernel and initramfs, unless it exists.
    pub(crate) fn provide(&mut self, pool: Pool) -> anyhow::Result<()> {
        if self.pools.contains(&pool) {
            return Ok(());
        }
        match pool {
            Pool::Replicated => return self.create_pool(pool, &["--kind", "replicated"]),
            Pool::Mounted(name) | Pool::Block(name) => {
                bail!("the scenario has not created pool {name}")
            }
            Pool::SharedDir | Pool::Nfs | Pool::Nfs3 => {}
        }
        let (server, export) = (qemu::address(SERVER), pool.export());
        let fill =
            format!("mkdir {export} && cp /shared/vmlinuz /shared/guest.cpio {export} && sync");
        self.lab.sh(SERVER, &fill)?;
        let mut create = vec!["storage", "create", pool.name()];
        if pool == Pool::SharedDir {
            let mount = format!(
                "mkdir /mnt/vms && echo '{server}:{export} /mnt/vms nfs defaults 0 0' >>/etc/fstab \
                 && sync && systemctl daemon-reload && mount /mnt/vms"
            );
            for node in self.lab.numbers() {
                self.lab.sh(node, &mount)?;
            }
            create.extend(["--kind", "shared-dir", "--path", "/mnt/vms"]);
        } else {
            create.extend(["--kind", "nfs", "--server", &server, "--export", &export]);
        }
        if pool == Pool::Nfs3 {
            create.extend(["--nfs-version", "3"]);
        }
        self.lab.ctl(1, &create)?;
        self.pools.push(pool);
        self.wait_mounted(pool)
    }

    /// Creates a block pool with these flags of `storage create`, unless it exists, and imports the
    /// guest's kernel and initramfs on node 1.
    pub(crate) fn create_pool(&mut self, pool: Pool, flags: &[&str]) -> anyhow::Result<()> {
        if !self.pools.contains(&pool) {
            let mut create = [&["storage", "create", pool.name()], flags].concat();
            if !uses_thin() && flags.contains(&"replicated") && !flags.contains(&"--no-thin") {
                create.push("--no-thin");
            }
            self.lab.ctl(1, &create)?;
            self.lab.import_guest(1, pool.name())?;
            self.pools.push(pool);
            self.say(&format!("pool {} is ready", pool.name()));
        }
        Ok(())
    }

    /// Starts a VM on a node and waits until its guest answers.
    pub(crate) fn start(&mut self, pool: Pool, spec: Spec, node: u32) -> anyhow::Result<Vm> {
        self.provide(pool)?;
        self.last_host += 1;
        let name = format!("{}-{}", spec.name, self.last_host);
        // No memory check: emulated nodes need their CPU time to keep the default lease.
        let Spec { ha, format, .. } = spec;
        let guest = Guest { ha, format, checked_mib: 0, ..Guest::new(&name, self.last_host) };
        let document = guest
            .document_in(pool.name(), spec.cmdline)
            .replace("size = \"16MiB\"", &format!("size = \"{}MiB\"", spec.disk_mib));
        self.lab.create_vm(node, &name, &document, Some(node))?;
        let boot_id = self.lab.await_guest(self.observer()?, &guest, LIMIT)?.boot_id;
        self.wait_replicated()?;
        Ok(Vm { guest, pool, boot_id })
    }

    /// Creates and starts a VM whose disks may take an emulated node longer than the command waits.
    pub(crate) fn create_slow_vm(
        &self,
        node: u32,
        name: &str,
        document: &str,
    ) -> anyhow::Result<()> {
        if let Err(error) = self.lab.create_vm(node, name, document, Some(node)) {
            let vm = self.lab.vm(node, name);
            ensure!(vm.is_ok_and(|vm| matches!(&*vm.phase, "starting" | "started")), "{error:#}");
            self.say(&format!("  {error:#}"));
        }
        let waited = self.lab.wait_vm(node, name, LIMIT, "the VM runs on its node", |vm| {
            vm.phase == "started" && vm.node == format!("node{node}")
        });
        waited.map(drop)
    }

    /// Stops a VM, checks its records, and deletes it. In a block pool, deletes its disk too.
    pub(crate) fn finish(&self, vm: &Vm) -> anyhow::Result<()> {
        let written = self.status(vm)?.last_record;
        // A stopped VM's volume is attached nowhere.
        self.lab.ctl(1, &["vm", if vm.pool.is_block() { "pause" } else { "stop" }, vm.name()])?;
        let on_disk = self.read_records(vm)?.last().map_or(0, |record| record.number);
        ensure!(
            on_disk >= written,
            "{} synced {written} records; its disk has {on_disk}",
            vm.name()
        );
        if vm.pool.is_block() {
            return self.discard(vm);
        }
        self.lab.ctl(1, &["vm", "delete", vm.name()]).map(drop)
    }

    /// Stops and deletes a VM and its disk, without any check.
    pub(crate) fn discard(&self, vm: &Vm) -> anyhow::Result<()> {
        let owner = self.lab.owner(1, vm.name())?;
        self.lab.ctl(owner, &["vm", "stop", vm.name()])?;
        self.lab.ctl(owner, &["vm", "delete", vm.name()])?;
        self.lab.ctl(owner, &["image", "delete", &vm.disk()]).map(drop)
    }

    /// The guest's status. Fails if the guest has rebooted or has had a disk error.
    pub(crate) fn status(&self, vm: &Vm) -> anyhow::Result<Status> {
        let status = self.lab.await_guest(self.observer()?, &vm.guest, LIMIT)?;
        ensure!(status.boot_id == vm.boot_id, "{} was restarted", vm.name());
        ensure!(status.disk_error.is_empty(), "{}: {}", vm.name(), status.disk_error);
        Ok(status)
    }

    /// Waits until the guest has synced `count` more records, and returns the last one's number.
    pub(crate) fn wait_writes(&self, vm: &Vm, count: u64) -> anyhow::Result<u64> {
        let mut last = self.status(vm)?.last_record;
        let wanted = last + count;
        wait_until(LIMIT, &format!("{} writes {count} records", vm.name()), || {
            // Asking costs the emulated guest more than a record does.
            std::thread::sleep(Duration::from_millis(500));
            last = self.status(vm)?.last_record;
            Ok(last >= wanted)
        })?;
        Ok(last)
    }

    /// Waits until the guest has booted again and writes records.
    pub(crate) fn wait_new_boot(&self, vm: &mut Vm) -> anyhow::Result<()> {
        let boot_id = self.lab.await_guest(self.observer()?, &vm.guest, LIMIT)?.boot_id;
        ensure!(boot_id != vm.boot_id, "the previous boot of {} still answers", vm.name());
        vm.boot_id = boot_id;
        self.wait_writes(vm, 1).map(drop)
    }

    /// Reads and checks the records on the VM's disk. The guest must not be writing. A volume is read
    /// through the device that the VM's process has open, so that VM must be paused, not stopped.
    pub(crate) fn read_records(&self, vm: &Vm) -> anyhow::Result<Vec<Record>> {
        if vm.pool.is_block() {
            let (node, device) = self.device(vm)?;
            let copy = format!("/shared/pool/{}.raw", vm.name());
            self.sh(node, &format!("dd if={device} iflag=direct of={copy} bs=1M count=16"))?;
        } else {
            self.lab.exec(SERVER, &["cp", "--sparse=always", &vm.image(), "/shared/pool/"])?;
        }
        self.lab.records(&vm.guest)
    }

    /// The node that runs a VM, and the path there of the first block device that its process has open.
    pub(crate) fn device(&self, vm: &Vm) -> anyhow::Result<(u32, String)> {
        let mut nodes = self.lab.numbers().into_iter();
        let owner = nodes.find_map(|asked| self.lab.owner(asked, vm.name()).ok());
        let owner = owner.with_context(|| format!("{} has no node", vm.name()))?;
        Ok((owner, self.lab.open_device(owner, vm.name())?))
    }

    /// Pauses a running VM to read and check its records.
    pub(crate) fn records(&self, asked: u32, vm: &Vm) -> anyhow::Result<Vec<Record>> {
        self.lab.ctl(asked, &["vm", "pause", vm.name()])?;
        let records = self.read_records(vm)?;
        self.lab.ctl(asked, &["vm", "resume", vm.name()])?;
        Ok(records)
    }

    /// Sends the guest's probe a command that answers `done`.
    pub(crate) fn command(&self, vm: &Vm, command: &str) -> anyhow::Result<()> {
        let ask = format!("lab-node ask {} '{command}'", vm.guest.address());
        let answer = self.sh(self.observer()?, &ask)?;
        ensure!(answer.trim() == "done", "{} answered `{command}` with `{answer}`", vm.name());
        Ok(())
    }

    /// Has the guest work on extents of its disk.
    pub(crate) fn extents(&self, vm: &Vm, action: Action, extents: Extents) -> anyhow::Result<()> {
        self.command(vm, &format!("extents {}", extents.request(action)))
    }

    /// As [`Self::extents`], but returns after two seconds while the guest continues.
    pub(crate) fn begin_extents(
        &self,
        from: u32,
        vm: &Vm,
        action: Action,
        extents: Extents,
    ) -> anyhow::Result<()> {
        self.lab.await_guest(from, &vm.guest, LIMIT)?;
        let (address, request) = (vm.guest.address(), extents.request(action));
        let ask = format!("timeout 2 lab-node ask {address} 'extents {request}'; true");
        let answer = self.sh(from, &ask)?;
        ensure!(matches!(answer.trim(), "" | "done"), "{} answered `{answer}`", vm.name());
        Ok(())
    }

    /// Prints and runs a `clusterctl` command whose arguments are separated by spaces.
    pub(crate) fn ctl(&self, node: u32, line: &str) -> anyhow::Result<String> {
        self.say(&format!("  node{node}: clusterctl {line}"));
        Ok(self.lab.ctl(node, &line.split(' ').collect::<Vec<_>>())?.trim().to_owned())
    }

    /// Runs a shell command that may take longer than [`Lab::sh`] allows.
    pub(crate) fn sh(&self, number: u32, line: &str) -> anyhow::Result<String> {
        let output = self.lab.run(number, &["sh", "-c", line], b"", LIMIT).and_then(Output::ok);
        output.with_context(|| format!("machine {number}: {line}"))
    }

    /// Identifies the current boot of a machine.
    pub(crate) fn machine_boot(&self, number: u32) -> anyhow::Result<String> {
        self.lab.exec(number, &["cat", "/proc/sys/kernel/random/boot_id"])
    }

    /// A VM's node and generation. They change when the VM moves or is recovered.
    pub(crate) fn placement(&self, vm: &Vm) -> anyhow::Result<(String, u64)> {
        let shown = self.lab.vm(1, vm.name())?;
        Ok((shown.node, shown.generation))
    }
}

/// Whether replicated pools have their default backing. `HOLDFAST_NO_THIN=1` selects `--no-thin`.
pub(crate) fn uses_thin() -> bool {
    std::env::var_os("HOLDFAST_NO_THIN").is_none_or(|value| value != "1")
}

fn announce(started: Instant, text: &str) {
    println!("[{:6.1} s] {text}", started.elapsed().as_secs_f64());
}

/// The node after this one.
pub(crate) fn next(node: u32) -> u32 {
    node % 3 + 1
}
