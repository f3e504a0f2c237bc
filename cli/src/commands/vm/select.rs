//! Which VMs a command means: names, numeric IDs and filters.

use proto::v1;
use proto::v1::vms_client::VmsClient;

use crate::connect::Session;
use crate::failure::Failure;

/// A VM must match every filter that is given.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Filters {
    /// Only VMs with this tag. Repeat it, or separate tags with commas, to require several
    #[arg(long, value_name = "TAG", value_delimiter = ',', value_parser = not_empty)]
    tag: Vec<String>,
    /// Only VMs on this node
    #[arg(long, value_parser = not_empty)]
    node: Option<String>,
    /// Only VMs in this state, such as started, stopped or error
    #[arg(long, value_parser = not_empty)]
    state: Option<String>,
}

/// An unset shell variable must not select every VM.
fn not_empty(text: &str) -> Result<String, &'static str> {
    if text.is_empty() { Err("it is empty") } else { Ok(text.to_owned()) }
}

impl Filters {
    pub(crate) async fn list(self, session: &Session) -> Result<v1::ListVmsResponse, Failure> {
        // With their documents and usage, a few thousand VMs exceed the default limit of 4 MiB.
        let mut client =
            VmsClient::new(session.channel.clone()).max_decoding_message_size(usize::MAX);
        let request = v1::SelectVmsRequest {
            tags: self.tag,
            node: self.node.unwrap_or_default(),
            // `vm list` shows a running VM as started.
            phase: self.state.unwrap_or_default().replace("running", "started"),
        };
        if request == v1::SelectVmsRequest::default() {
            return session.call("list VMs", client.list(v1::ListVmsRequest {})).await;
        }
        session.call("select VMs", client.select(request)).await
    }
}

/// The VMs that an action applies to.
#[derive(Debug, clap::Args)]
pub(crate) struct Targets {
    /// Names or numeric IDs of the VMs
    #[arg(
        value_name = "VM",
        required_unless_present_any = ["all", "tag", "node", "state"],
        conflicts_with_all = ["all", "tag", "node", "state"]
    )]
    pub(super) vms: Vec<String>,
    /// All VMs
    #[arg(long)]
    pub(super) all: bool,
    #[command(flatten)]
    pub(super) filters: Filters,
}

/// The name of a VM that may be given by its numeric ID, for commands that need its document's path.
pub(crate) async fn name_of(session: &Session, vm: String) -> Result<String, Failure> {
    if !vm.parse::<u32>().is_ok_and(|id| proto::VMIDS.contains(&id)) {
        return Ok(vm);
    }
    let mut client = VmsClient::new(session.channel.clone());
    let what = format!("find vm {vm}");
    Ok(session.call(&what, client.show(v1::ShowVmRequest { vm })).await?.name)
}
