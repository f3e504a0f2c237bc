//! `clusterctl vm create`.

use std::path::{Path, PathBuf};

use proto::v1;
use proto::v1::vms_client::VmsClient;
use tonic::transport::Channel;

use crate::connect::Session;
use crate::failure::Failure;
use crate::output::{self, or_dash};
use crate::wait::OnInterrupt;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// VM document (TOML), or `-` for standard input
    #[arg(value_name = "FILE", required_unless_present = "file", conflicts_with = "file")]
    document: Option<PathBuf>,
    /// VM document, as an alternative to the FILE argument
    #[arg(short, long)]
    file: Option<PathBuf>,
    /// Start the VM after creating it
    #[arg(long)]
    start: bool,
    /// Node to create the VM on [default: the least loaded node]
    #[arg(long, default_value = "", hide_default_value = true)]
    node: String,
    /// Validate the request without changing anything
    #[arg(long, conflicts_with = "start")]
    dry_run: bool,
}

pub(super) async fn run(
    session: &Session,
    client: &mut VmsClient<Channel>,
    args: Args,
) -> Result<(), Failure> {
    let Args { document, file, start, node, dry_run } = args;
    let file = document.or(file).unwrap_or_default();
    let document = read_document(&file)?;
    let request = v1::CreateVmRequest { document, start, node, dry_run, id: String::new() };
    create(session, client, &file, request).await
}

pub(super) async fn create(
    session: &Session,
    client: &mut VmsClient<Channel>,
    file: &Path,
    request: v1::CreateVmRequest,
) -> Result<(), Failure> {
    let dry_run = request.dry_run;
    let what = format!("create a VM from {}", output::source(file));
    let made = session.call(&what, client.create(request)).await?;
    print_created(session, client, made, dry_run).await
}

fn read_document(file: &Path) -> Result<String, Failure> {
    crate::input::text(file, crate::input::FILE_MAX)
}

/// Prints a new VM, after waiting for its start if one was requested.
pub(super) async fn print_created(
    session: &Session,
    client: &mut VmsClient<Channel>,
    made: v1::CreateVmResponse,
    dry_run: bool,
) -> Result<(), Failure> {
    let format = session.global.output;
    let vm = made.vm.clone().unwrap_or_default();
    if made.task_id.is_empty() || session.global.no_wait {
        return output::print(format, &made, |made| {
            let verb = if dry_run { "could be created" } else { "created" };
            let task = if made.task_id.is_empty() {
                String::new()
            } else {
                format!("; task {}", made.task_id)
            };
            format!("vm {} {verb} on {}{task}", vm.name, or_dash(&vm.node))
        });
    }
    let what = format!("start vm {}", vm.name);
    session.wait(&what, &made.task_id, OnInterrupt::Leave).await?;
    let show = client.show(v1::ShowVmRequest { vm: vm.name });
    let made = v1::CreateVmResponse { vm: Some(session.call("show the VM", show).await?), ..made };
    output::print(format, &made, |made| {
        let vm = made.vm.clone().unwrap_or_default();
        format!("vm {} created and {} on {}", vm.name, vm.phase, vm.node)
    })
}
