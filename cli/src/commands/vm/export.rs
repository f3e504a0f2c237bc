//! `clusterctl vm export`.

use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};

use proto::v1;
use proto::v1::imports_client::ImportsClient;
use tonic::Status;

use super::name_of;
use crate::connect::Session;
use crate::failure::{Exit, Failure};
use crate::output;
use crate::transfer::Bar;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Name or numeric ID of the VM
    vm: String,
    /// File to write, or `-` for standard output [default: NAME.ova]
    file: Option<PathBuf>,
    /// Replace the file if it exists
    #[arg(long)]
    force: bool,
}

pub(super) async fn run(session: &Session, args: Args) -> Result<(), Failure> {
    let vm = name_of(session, args.vm).await?;
    let path = args.file.unwrap_or_else(|| PathBuf::from(format!("{vm}.ova")));
    let refused = |why: &str| Failure::new(Exit::Usage, format!("cannot export vm {vm}")).why(why);
    if path.as_os_str() == "-" {
        if std::io::stdout().is_terminal() {
            return Err(
                refused("standard output is a terminal").remedy("redirect it, or name a file")
            );
        }
        return receive(session, &vm, output::bytes).await.map(drop);
    }
    match path.symlink_metadata() {
        Ok(found) if !found.is_file() => {
            let why = format!("{} is not a regular file", path.display());
            return Err(refused(&why).remedy("name a file, or `-` for standard output"));
        }
        Ok(_) if !args.force => {
            let why = format!("{} already exists", path.display());
            return Err(refused(&why).remedy("name another file, or pass --force"));
        }
        _ => {}
    }
    let failed = |error: std::io::Error| Failure::file("write", &path, &error);
    let directory = path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let draft = tempfile::Builder::new().prefix(".export-").tempfile_in(directory);
    let mut draft = draft.map_err(failed)?;
    let size_bytes = tokio::select! {
        size_bytes = receive(session, &vm, |data| draft.write_all(data).map_err(failed)) => size_bytes?,
        _ = tokio::signal::ctrl_c() => {
            return Err(Failure::new(Exit::Interrupted, format!("the export of vm {vm} was interrupted")));
        }
    };
    draft.as_file().sync_all().map_err(failed)?;
    let named = if args.force { draft.persist(&path) } else { draft.persist_noclobber(&path) };
    named.map_err(|error| failed(error.error))?;
    let done =
        serde_json::json!({ "vm": vm, "file": path.to_string_lossy(), "size_bytes": size_bytes });
    output::print(session.global.output, &done, |_| {
        format!("vm {vm} exported to {} ({})", path.display(), output::size(size_bytes))
    })
}

/// Passes the OVA to `write`, and returns its size.
async fn receive(
    session: &Session,
    vm: &str,
    mut write: impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<u64, Failure> {
    let what = format!("export vm {vm}");
    let failed = |status: Status| Failure::status(&what, &status);
    let mut client = ImportsClient::new(session.channel.clone());
    let request = v1::VmExportRequest { vm: vm.to_owned() };
    let mut responses = session.call(&what, client.export_vm(request)).await?;
    let bar = Bar::new();
    let (step, file) = ("writing".to_owned(), vm.to_owned());
    let mut written = v1::TransferProgress { step, file, done_bytes: 0, total_bytes: None };
    while let Some(response) = responses.message().await.map_err(failed)? {
        if !response.data.is_empty() {
            write(&response.data)?;
        }
        written.done_bytes += response.data.len() as u64;
        if response.complete {
            return Ok(written.done_bytes);
        }
        bar.show(response.progress.as_ref().unwrap_or(&written));
    }
    Err(Failure::new(Exit::Failed, format!("cannot {what}"))
        .why("the node ended the call before the OVA was complete"))
}
