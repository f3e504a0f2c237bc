//! What a run creates and removes. Every name starts with `selftest-ID`, where the ID is random.

use std::path::Path;
use std::time::Duration;

use proto::v1;
use proto::v1::storage_client::StorageClient;
use proto::v1::tasks_client::TasksClient;
use proto::v1::vms_client::VmsClient;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::plan::Plan;
use super::{Args, claim, finish, refusal};
use crate::commands::image;
use crate::connect::Session;
use crate::failure::{Exit, Failure};
use crate::wait;

pub(super) const MACHINES: [&str; 2] = ["virt", "q35"];
/// The guest's files, and their kinds as images.
pub(super) const BOOT_FILES: [(&str, &str); 2] =
    [("vmlinuz", "kernel"), ("selftest.cpio", "initrd")];
/// The boot files and both disks, with a margin.
pub(super) const SPACE_BYTES: u64 = 256 << 20;
const TAG: &str = "selftest";
/// How long the cleanup retries, for example while a migration ends.
const REMOVE_LIMIT: Duration = Duration::from_secs(60);

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Run {
    id: String,
    pool: String,
    /// The node that has the images, if the pool is local.
    local_to: Option<String>,
}

pub(super) fn random_id() -> Result<String, Failure> {
    let number = getrandom::u32();
    let number = number.map_err(|error| refusal(Exit::Failed, error.to_string()))?;
    Ok(format!("{number:08x}"))
}

impl Run {
    pub(super) fn new(plan: &Plan) -> Result<Self, Failure> {
        let local_to = (!plan.is_shared).then(|| plan.node.clone());
        Ok(Self { id: random_id()?, pool: plan.pool.clone(), local_to })
    }

    pub(super) fn is_valid(&self) -> bool {
        self.id.len() == 8 && self.id.bytes().all(|digit| digit.is_ascii_hexdigit())
    }

    /// Also the name of its temporary network.
    pub(super) fn name(&self) -> String {
        format!("selftest-{}", self.id)
    }

    pub(super) fn vm(&self, machine: &str) -> String {
        format!("{}-{machine}", self.name())
    }

    fn image(&self, kind: &str) -> String {
        format!("{}.{kind}", self.name())
    }

    fn disk(&self, machine: &str) -> String {
        format!("{}.raw", self.vm(machine))
    }

    fn has_vm(&self, vm: &v1::Vm) -> bool {
        MACHINES.iter().any(|machine| vm.name == self.vm(machine))
            && vm.tags.iter().any(|tag| tag == TAG)
    }

    fn has_image(&self, name: &str) -> bool {
        MACHINES.iter().any(|machine| name == self.disk(machine))
            || BOOT_FILES.iter().any(|(_, kind)| name == self.image(kind))
    }

    /// The API reaches a local pool only on the connected node.
    pub(super) fn check_reachable_from(&self, connected: &str) -> Result<(), Failure> {
        let Some(node) = self.local_to.as_ref().filter(|node| *node != connected) else {
            return Ok(());
        };
        let why = format!("{} has left images in pool {} on {node}", self.name(), self.pool);
        Err(refusal(Exit::Refused, why)
            .remedy(format!("run the self-test on {node}, {}", self.by_hand())))
    }

    pub(super) fn by_hand(&self) -> String {
        format!(
            "or delete the VMs, images and network named {}* and run `clusterctl config rm {}`",
            self.name(),
            claim::KEY
        )
    }

    fn document(&self, machine: &str, network: Option<&str>, cmdline: &str) -> String {
        let quoted = |text: &str| toml::Value::from(text).to_string();
        let in_pool = |name: String| quoted(&format!("{}/{name}", self.pool));
        let nic = network.map(|name| format!("{{ network = {} }}", quoted(name)));
        [
            format!("name = {}", quoted(&self.vm(machine))),
            "description = \"Temporary VM of `clusterctl node selftest`\"".to_owned(),
            format!("tags = [{}]", quoted(TAG)),
            format!("machine = {}", quoted(machine)),
            "memory = \"256MiB\"".to_owned(),
            format!("disks = [{{ image = {}, size = \"64MiB\" }}]", in_pool(self.disk(machine))),
            format!("nics = [{}]", nic.unwrap_or_default()),
            "[boot]".to_owned(),
            format!("kernel = {}", in_pool(self.image("kernel"))),
            format!("initrd = {}", in_pool(self.image("initrd"))),
            format!("cmdline = {}\n", quoted(format!("console=ttyS0 quiet {cmdline}").trim_end())),
        ]
        .join("\n")
    }
}

pub(super) async fn import(session: &Session, run: &Run, directory: &Path) -> Result<(), Failure> {
    eprintln!("copying the guest to pool {}", run.pool);
    for (file, kind) in BOOT_FILES {
        let header = v1::ImageImportHeader {
            pool: run.pool.clone(),
            name: run.image(kind),
            kind: kind.to_owned(),
            ..v1::ImageImportHeader::default()
        };
        image::import(session, Some(directory.join(file).as_path()), header).await?;
    }
    Ok(())
}

/// Creates the stopped VMs, and the network unless the user has named one.
pub(super) async fn define(
    session: &Session,
    run: &Run,
    plan: &Plan,
    args: &Args,
    network: Option<&str>,
) -> Result<(), Failure> {
    if network.is_some() && args.network.is_none() {
        let overlay = v1::Network {
            name: run.name(),
            kind: "overlay".to_owned(),
            // RFC 2544 reserves 198.18.0.0/15 for benchmarks.
            subnet: "198.19.255.0/24".to_owned(),
            nat: Some(false),
            ..v1::Network::default()
        };
        let mut storage = StorageClient::new(session.channel.clone());
        let request = v1::CreateNetworkRequest { network: Some(overlay), force: false };
        let created = session.call("create a temporary network", storage.create_network(request));
        created.await.map_err(|failure| {
            // Another network would not help without a quorum, or at feature level 0.
            let too_low = Some(proto::Reason::FeatureLevelTooLow.as_str());
            if failure.remedy.is_some() || failure.reason.as_deref() == too_low {
                return failure;
            }
            failure.remedy("name a network that has DHCP with --network, or use --no-network")
        })?;
    }
    let mut vms = VmsClient::new(session.channel.clone());
    for machine in &plan.machines {
        let document = run.document(machine, network, args.cmdline.as_deref().unwrap_or_default());
        let request =
            v1::CreateVmRequest { document, node: plan.node.clone(), ..Default::default() };
        session.call(&format!("create the {machine} guest"), vms.create(request)).await?;
    }
    Ok(())
}

pub(super) async fn remove(session: &Session, run: &Run) -> Result<(), Failure> {
    let began = Instant::now();
    loop {
        let Err(failure) = remove_once(session, run).await else { return Ok(()) };
        if began.elapsed() > REMOVE_LIMIT {
            let why = format!("{}: {}", failure.what, failure.why.unwrap_or_default());
            return Err(Failure::new(failure.exit, "cannot remove what the self-test created")
                .why(why)
                .remedy(format!("fix the cause and run the self-test again, {}", run.by_hand())));
        }
        sleep(Duration::from_secs(1)).await;
    }
}

async fn remove_once(session: &Session, run: &Run) -> Result<(), Failure> {
    let mut vms = VmsClient::new(session.channel.clone());
    let listed = session.call("list VMs", vms.list(v1::ListVmsRequest {})).await?;
    for vm in listed.vms.iter().filter(|vm| run.has_vm(vm)) {
        remove_vm(session, vm).await?;
    }

    let mut storage = StorageClient::new(session.channel.clone());
    let listed = session.call("list networks", storage.list_networks(v1::ListNetworksRequest {}));
    if listed.await?.networks.iter().any(|network| network.name == run.name()) {
        let request = v1::DeleteNetworkRequest { name: run.name() };
        session.call("delete the temporary network", storage.delete_network(request)).await?;
    }

    let request = v1::ListImagesRequest { pool: run.pool.clone() };
    let images = match session.call("list images", storage.list_images(request)).await {
        Ok(listed) => listed.images,
        // The pool has been deleted.
        Err(failure) if failure.exit == Exit::NotFound => Vec::new(),
        Err(failure) => return Err(failure),
    };
    for image in images.into_iter().filter(|image| run.has_image(&image.name)) {
        let what = format!("delete image {}/{}", image.pool, image.name);
        let request = v1::DeleteImageRequest { pool: image.pool, name: image.name };
        session.call(&what, storage.delete_image(request)).await?;
    }
    Ok(())
}

/// Leaves the disks, because somebody may have attached one of their own.
async fn remove_vm(session: &Session, vm: &v1::Vm) -> Result<(), Failure> {
    let mut vms = VmsClient::new(session.channel.clone());
    let request = || v1::VmRequest { vm: vm.name.clone() };
    if !matches!(vm.phase.as_str(), "stopped" | "error" | "unplaceable") {
        cancel_migrations(session, &vm.name).await?;
        let what = format!("stop vm {}", vm.name);
        let task = session.call(&what, vms.stop(request())).await?;
        finish(session, &what, task).await?;
    }
    let what = format!("delete vm {}", vm.name);
    let task = session.call(&what, vms.delete(request())).await?;
    finish(session, &what, task).await.map(drop)
}

async fn cancel_migrations(session: &Session, vm: &str) -> Result<(), Failure> {
    let mut tasks = TasksClient::new(session.channel.clone());
    let listed = session.call("list tasks", tasks.list(v1::ListTasksRequest { limit: 0 })).await?;
    for task in listed.tasks {
        if task.subject == vm && task.kind == "vm.migrate" && task.state == "running" {
            // One that can no longer be cancelled is about to end.
            let _ = wait::cancel(session, &task.task_id).await;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_owns_exactly_what_its_documents_name() {
        let run = Run { id: "0123abcd".to_owned(), pool: "data".to_owned(), local_to: None };
        for (machine, network) in MACHINES.into_iter().zip([Some("lan"), None]) {
            let spec = proto::VmSpec::parse(&run.document(machine, network, "a=\"b c\"")).unwrap();
            assert_eq!(spec.nics.len(), usize::from(network.is_some()));
            assert_eq!(spec.boot.cmdline, "console=ttyS0 quiet a=\"b c\"");
            let boot = spec.boot.kernel.iter().chain(&spec.boot.initrd);
            for image in boot.chain([&spec.disks[0].image]) {
                assert!(run.has_image(image.strip_prefix("data/").unwrap()), "{image}");
            }
            let (name, tags) = (spec.name.to_string(), spec.tags.clone());
            let vm = v1::Vm { name, tags, ..v1::Vm::default() };
            assert!(run.has_vm(&vm));
            assert!(!run.has_vm(&v1::Vm { tags: Vec::new(), ..vm.clone() }));
            assert!(!run.has_vm(&v1::Vm { name: format!("{}-copy", vm.name), ..vm.clone() }));
        }
        assert!(!run.has_image("selftest-0123abcd-virt-copy.raw"));
    }
}
