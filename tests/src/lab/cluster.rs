//! A Holdfast cluster in the lab, driven as a person drives it: with `clusterctl` in a node, its
//! JSON read into the API's own types.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use proto::v1::{ClusterStatus, CreateTokenResponse, HaEvent, HaStatus, Vm};
use serde::de::DeserializeOwned;

use super::exec::{ExecError, Output};
use super::{Lab, Options, assets, wait_until};

/// The longest a command may take; a migration on emulated machines is the slowest.
pub(super) const LIMIT: Duration = Duration::from_secs(180);
/// Time that agents and the cluster get to come up or settle, on emulated machines.
pub(super) const SETTLE: Duration = Duration::from_secs(90);
/// Where the shared pool is in the nodes, and in the lab's shared folder.
pub(super) const POOL: &str = "pool";

/// Who does what when a node is to fail.
#[derive(Debug, Clone, Copy)]
pub struct Roles {
    /// Runs the VM.
    pub owner: u32,
    /// Asked, and spared.
    pub watcher: u32,
}

impl Lab {
    /// Has the node lead that a VM is on, or another one. The lead is passed on if need be, which takes a second; the VM
    /// stays where it is.
    ///
    /// # Errors
    /// If it cannot be.
    pub fn roles(&self, vm: &str, on_leader: bool) -> anyhow::Result<Roles> {
        let owner = self.owner(1, vm)?;
        let other = self.numbers().into_iter().find(|number| *number != owner);
        let other = other.context("a cluster of one")?;
        let leader = self.leader(1)?;
        if (owner == leader) == on_leader {
            return Ok(Roles { owner, watcher: if on_leader { other } else { leader } });
        }
        self.set_leader(other, if on_leader { owner } else { other })?;
        // The next leader has to hear of all nodes first.
        self.wait_healthy(other)?;
        Ok(Roles { owner, watcher: other })
    }

    /// A temporary lab with a formed cluster, ready for guests. Says each step on standard output.
    ///
    /// # Errors
    /// If a step fails.
    pub fn cluster(options: &Options) -> anyhow::Result<Self> {
        let started = Instant::now();
        let mut say =
            move |text: &str| println!("[{:6.1} s] {text}", started.elapsed().as_secs_f64());
        let lab = Self::up(options, &mut say)?;
        lab.form_cluster(&mut say)?;
        lab.prepare_guests()?;
        say("the cluster is ready for guests");
        Ok(lab)
    }

    /// Runs `clusterctl` in a node and returns how it ended.
    ///
    /// # Errors
    /// If the node does not answer or it takes too long.
    pub fn ctl_output(&self, node: u32, arguments: &[&str]) -> Result<Output, ExecError> {
        self.run(node, &[&["clusterctl"], arguments].concat(), b"", LIMIT)
    }

    /// Runs `clusterctl` in a node; returns what it printed.
    ///
    /// # Errors
    /// If it fails, with what it said.
    pub fn ctl(&self, node: u32, arguments: &[&str]) -> anyhow::Result<String> {
        let output = self.ctl_output(node, arguments).and_then(Output::ok);
        output.with_context(|| format!("node{node}: clusterctl {}", arguments.join(" ")))
    }

    /// Runs `clusterctl -o json` in a node and reads what it printed.
    ///
    /// # Errors
    /// If it fails, or prints something else.
    pub fn ctl_json<T: DeserializeOwned>(
        &self,
        node: u32,
        arguments: &[&str],
    ) -> anyhow::Result<T> {
        let text = self.ctl(node, &[&["-o", "json"], arguments].concat())?;
        serde_json::from_str(&text)
            .with_context(|| format!("clusterctl {} printed {text}", arguments.join(" ")))
    }

    /// A VM as the cluster sees it.
    ///
    /// # Errors
    /// If there is none, or the node cannot say.
    pub fn vm(&self, node: u32, name: &str) -> anyhow::Result<Vm> {
        self.ctl_json(node, &["vm", "show", name])
    }

    /// The number of the node that owns a VM.
    ///
    /// # Errors
    /// If none does.
    pub fn owner(&self, node: u32, name: &str) -> anyhow::Result<u32> {
        let vm = self.vm(node, name)?;
        node_number(&vm.node).with_context(|| format!("{name} is {}, on no node", vm.phase))
    }

    /// Forms a cluster of all nodes and waits until each is a voter that was heard.
    ///
    /// # Errors
    /// If a step fails.
    pub fn form_cluster(&self, say: &mut dyn FnMut(&str)) -> anyhow::Result<()> {
        for number in self.numbers() {
            self.wait_agent(number)?;
        }
        say("the agents answer");
        self.ctl(1, &["cluster", "init", "--name", "lab"])?;
        say("node1 has formed the cluster");
        for number in self.numbers().into_iter().filter(|number| *number != 1) {
            let token: CreateTokenResponse = self.ctl_json(1, &["cluster", "token", "create"])?;
            self.ctl(number, &["cluster", "join", &token.token])?;
            say(&format!("node{number} has joined"));
        }
        self.wait_healthy(1)
    }

    /// Waits until a node's agent answers, for its cluster or that it is in none (exit code 4).
    ///
    /// # Errors
    /// If it does not in time.
    pub fn wait_agent(&self, number: u32) -> anyhow::Result<()> {
        let log = self.folder().join(format!("{number}/agent.log"));
        wait_until(SETTLE, &format!("node{number}'s agent answers (see {})", log.display()), || {
            let asked = self.ctl_output(number, &["cluster", "status"]);
            Ok(asked.is_ok_and(|output| matches!(output.code, 0 | 4)))
        })
    }

    /// Waits until as many nodes vote as the cluster has voters (an odd number up to seven, but two
    /// of two), there is a quorum, and the leader heard from each node.
    ///
    /// # Errors
    /// If that does not come about in time.
    pub fn wait_healthy(&self, asked: u32) -> anyhow::Result<()> {
        let nodes = self.numbers().len();
        let wanted = if nodes <= 2 { nodes } else { (nodes - (nodes + 1) % 2).min(7) };
        wait_until(SETTLE, &format!("{wanted} nodes vote, all are online"), || {
            let status = self.ctl_json::<ClusterStatus>(asked, &["cluster", "status"]);
            let voters = |status: &ClusterStatus| {
                let members = status.members.iter().filter_map(|member| member.member.as_ref());
                members.filter(|member| member.voter).count()
            };
            if !status.is_ok_and(|status| status.quorum && voters(&status) == wanted) {
                return Ok(false);
            }
            let ha = self.ctl_json::<HaStatus>(asked, &["ha", "status"]);
            Ok(ha.is_ok_and(|ha| {
                ha.nodes.len() == nodes && ha.nodes.iter().all(|node| node.state == "online")
            }))
        })
    }

    /// Waits until the event that explains a node's latest boot exists. It must name `cause`.
    ///
    /// # Errors
    /// If there is no such event in time, or it names another cause.
    pub fn wait_boot_cause(&self, asked: u32, node: u32, cause: &str) -> anyhow::Result<()> {
        let name = format!("node{node}");
        wait_until(SETTLE, &format!("{name} explains its boot"), || {
            let events = self.ctl_json::<Vec<HaEvent>>(asked, &["ha", "events", &name]);
            let newest_first = events.unwrap_or_default().into_iter().rev().map(|it| it.event);
            let mut since_boot = newest_first.take_while(|event| event != "has booted");
            match since_boot.find(|event| event.starts_with("previous boot ended")) {
                Some(event) if !event.contains(cause) => bail!("expected {cause}: {event}"),
                found => Ok(found.is_some()),
            }
        })
    }

    /// The number of the Raft leader's node.
    ///
    /// # Errors
    /// If there is none.
    pub fn leader(&self, asked: u32) -> anyhow::Result<u32> {
        let ha: HaStatus = self.ctl_json(asked, &["ha", "status"])?;
        node_number(&ha.leader).context("the cluster has no leader now")
    }

    /// Has a node lead the cluster.
    ///
    /// # Errors
    /// If it does not come to that.
    pub fn set_leader(&self, asked: u32, leader: u32) -> anyhow::Result<()> {
        let name = format!("node{leader}");
        wait_until(SETTLE, &format!("{name} leads"), || {
            let leads = self.leader(asked).is_ok_and(|now| now == leader);
            // One that has just come back lacks what was written meanwhile, and is refused.
            if !leads && let Err(error) = self.ctl(asked, &["cluster", "transfer-leader", &name]) {
                println!("{error:#}");
            }
            Ok(leads)
        })
    }

    /// Makes the shared pool and the network, and imports the guest.
    ///
    /// # Errors
    /// If a step fails.
    pub fn prepare_guests(&self) -> anyhow::Result<()> {
        let guest = assets::guest_image()?;
        self.create_pool()?;
        let folder = self.shared().join("import");
        std::fs::copy(&guest.kernel, folder.join("vmlinuz"))?;
        std::fs::copy(&guest.initrd, folder.join("guest.cpio"))?;
        self.ctl(1, &["network", "create", "lan", "--bridge", "hfbr0"])?;
        self.import("vmlinuz", "kernel")?;
        self.import("guest.cpio", "initrd")
    }

    /// Makes the shared pool, and the folder that images are imported from.
    ///
    /// # Errors
    /// If a step fails.
    pub fn create_pool(&self) -> anyhow::Result<()> {
        std::fs::create_dir_all(self.shared().join("import"))?;
        let path = self.shared_in_nodes().join(POOL).display().to_string();
        let create = ["storage", "create", "shared", "--kind", "shared-dir", "--path", &path];
        self.ctl(1, &[&create[..], &["--create"]].concat()).map(drop)
    }

    /// Gives the pool the test guest's kernel once more, unpacked: an ELF image, entered by PVH.
    ///
    /// # Errors
    /// If a step fails.
    pub fn put_unpacked_kernel(&self) -> anyhow::Result<()> {
        let packed = assets::guest_image()?.kernel;
        self.put(&packed.with_file_name("vmlinux"), "vmlinux")
    }

    /// Gives the pool the test guest with another of Debian's kernels (see [`assets::guest_image_with`]), as `NAME.vmlinuz`
    /// and `NAME.cpio`.
    ///
    /// # Errors
    /// If a step fails.
    pub fn put_guest_with(&self, name: &str, kernel: &[&str]) -> anyhow::Result<()> {
        let guest = assets::guest_image_with(kernel)?;
        self.put(&guest.kernel, &format!("{name}.vmlinuz"))?;
        self.put(&guest.initrd, &format!("{name}.cpio"))
    }

    /// Puts a file of this machine into the shared pool by hand, as a person may. An import has an emulated node read and
    /// hash it, which takes a second for some MiB.
    ///
    /// # Errors
    /// If it cannot be copied.
    pub fn put(&self, file: &Path, name: &str) -> anyhow::Result<()> {
        let copied = std::fs::copy(file, self.shared().join(POOL).join(name));
        copied.with_context(|| format!("copying {}", file.display())).map(drop)
    }

    /// Imports an image of this kind (kernel, initrd, firmware, disk) with this content.
    ///
    /// # Errors
    /// If a step fails.
    pub fn import_image(&self, name: &str, kind: &str, content: &[u8]) -> anyhow::Result<()> {
        std::fs::write(self.shared().join("import").join(name), content)?;
        self.import(name, kind)
    }

    /// Imports a file of the lab's folder `import`, under its own name.
    ///
    /// # Errors
    /// If it is refused.
    pub fn import(&self, name: &str, kind: &str) -> anyhow::Result<()> {
        let file = self.shared_in_nodes().join("import").join(name).display().to_string();
        let import = ["image", "import", &file, "--pool", "shared", "--name", name, "--kind", kind];
        self.ctl(1, &import).map(drop)
    }

    /// Waits until a VM fulfils a condition; returns it and when that was.
    ///
    /// # Errors
    /// If it does not in time; the last thing seen is in the message.
    pub fn wait_vm(
        &self,
        asked: u32,
        name: &str,
        limit: Duration,
        what: &str,
        condition: impl Fn(&Vm) -> bool,
    ) -> anyhow::Result<(Vm, Instant)> {
        let mut last = None;
        let waited = wait_until(limit, what, || {
            let vm = self.vm(asked, name);
            let fulfilled = vm.as_ref().is_ok_and(&condition);
            last = Some((vm, Instant::now()));
            Ok(fulfilled)
        });
        match (waited, last) {
            (Ok(()), Some((vm, at))) => Ok((vm?, at)),
            (waited, last) => {
                waited.with_context(|| format!("the last that was seen: {last:?}"))?;
                bail!("{name} was not looked at")
            }
        }
    }
}

/// The number in `nodeN`.
pub(super) fn node_number(name: &str) -> Option<u32> {
    name.strip_prefix("node")?.parse().ok()
}
