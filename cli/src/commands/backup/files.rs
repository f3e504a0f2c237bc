//! `backup files ls` and `backup files get`. Names in a backup come from a guest: they are printed
//! escaped, and none of them becomes a local path.

use std::io::{IsTerminal as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use proto::v1::backup_files_client::BackupFilesClient;
use proto::{Reason, v1};
use tonic::Streaming;
use tonic::transport::Channel;

use super::volumes::{self, Mounts};
use super::{ANSWER_MAX, short_id, values};
use crate::args::Format;
use crate::connect::Session;
use crate::failure::{Exit, Failure, printable};
use crate::output;
use crate::transfer::Bar;

/// The first call for a backup loads the repository's index and starts a helper VM.
const OPEN_LIMIT: Duration = Duration::from_secs(20 * 60);

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List the volumes of a backup, or a directory
    #[command(
        visible_alias = "list",
        after_help = "Examples:
  clusterctl backup files ls web --repo nas
  clusterctl backup files ls web /disk0p1/etc --repo nas --at 2026-03-01"
    )]
    Ls {
        #[command(flatten)]
        source: Source,
        /// /VOLUME/PATH. The only readable volume may be left out [default: list the volumes]
        path: Option<String>,
        /// List at most this many entries
        #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..))]
        limit: u32,
        /// Skip this many entries
        #[arg(long, value_name = "N", default_value_t = 0)]
        offset: u64,
    },
    /// Download a file, or a directory as a tar archive
    ///
    /// The file gets its name only when it is complete. Only you can read it.
    #[command(after_help = "Examples:
  clusterctl backup files get web /disk0p1/etc/fstab --repo nas
  clusterctl backup files get web /disk0p1/var/www www.tar --repo nas --id 4f2a91c7")]
    Get {
        #[command(flatten)]
        source: Source,
        /// /VOLUME/PATH. The only readable volume may be left out
        path: String,
        /// File to write, a directory to write it in, or `-` for standard output [default: the
        /// current directory]
        dest: Option<PathBuf>,
        /// Replace the file if it exists
        #[arg(long)]
        force: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Source {
    /// Name of the VM in the backup, or numeric ID of an existing VM
    vm: String,
    /// Name of the repository
    #[arg(long, value_name = "NAME")]
    repo: String,
    /// Use the newest backup at or before this time, such as 2026-03-01, "2026-03-01 14:30" (UTC),
    /// 2026-03-01T14:30:00+01:00 or "2d ago" [default: the newest backup]
    #[arg(long, value_name = "TIME", value_parser = values::instant)]
    at: Option<u64>,
    /// Use the backup with this ID, from `clusterctl backup list`
    #[arg(long, conflicts_with = "at", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    id: Option<String>,
}

pub(super) async fn run(session: &Session, command: Command) -> Result<(), Failure> {
    match command {
        Command::Ls { source: Source { vm, repo, at, id }, path, limit, offset } => {
            let (id, path) = (id.unwrap_or_default(), path.unwrap_or_default());
            let request =
                v1::ListBackupFilesRequest { vm, repo, id, at_unix_ms: at, path, offset, limit };
            match list(session, request.clone()).await {
                Err(failure) => Err(explain(session, failure, request).await),
                Ok(()) => Ok(()),
            }
        }
        Command::Get { source: Source { vm, repo, at, id }, path, dest, force } => {
            let id = id.unwrap_or_default();
            let request = v1::DownloadBackupFileRequest { vm, repo, id, at_unix_ms: at, path };
            let dest = dest.unwrap_or_else(|| PathBuf::from("."));
            let Err(failure) = get(session, request.clone(), dest, force).await else {
                return Ok(());
            };
            let v1::DownloadBackupFileRequest { vm, repo, id, at_unix_ms, path } = request;
            let request =
                v1::ListBackupFilesRequest { vm, repo, id, at_unix_ms, path, offset: 0, limit: 0 };
            Err(explain(session, failure, request).await)
        }
    }
}

/// If the request's path was not found, lists the backup's volumes to give a better remedy.
async fn explain(
    session: &Session,
    failure: Failure,
    mut request: v1::ListBackupFilesRequest,
) -> Failure {
    let (vm, path) = (request.vm.clone(), std::mem::take(&mut request.path));
    if path.is_empty() || failure.reason.as_deref() != Some(Reason::NotFound.as_str()) {
        return failure;
    }
    let mut client = client(session);
    let Ok(list) = session.call("list the volumes", client.list(request)).await else {
        return failure;
    };
    let mounts = volumes::mounts(session, &vm, &list).await;
    volumes::explain(failure, &path, &list.volumes, &mounts)
}

fn client(session: &Session) -> BackupFilesClient<Channel> {
    BackupFilesClient::new(session.channel.clone()).max_decoding_message_size(ANSWER_MAX)
}

async fn list(session: &Session, mut request: v1::ListBackupFilesRequest) -> Result<(), Failure> {
    let what = format!("list the files in the backup of vm {}", request.vm);
    let (mut client, mut entries) = (client(session), Vec::new());
    let list = loop {
        let mut page = session.call_within(OPEN_LIMIT, &what, client.list(request.clone())).await?;
        let count = u32::try_from(page.entries.len()).unwrap_or(u32::MAX);
        request.limit = request.limit.saturating_sub(count);
        entries.append(&mut page.entries);
        match (page.next_offset, page.backup.as_ref().map(|backup| backup.id.clone())) {
            // By its ID, because a newer backup may be finished meanwhile.
            (Some(offset), Some(id)) if request.limit > 0 => {
                (request.offset, request.id) = (offset, id);
            }
            _ => break v1::BackupFileList { entries, ..page },
        }
    };
    let mounts = if list.path.is_empty() && session.global.output == Format::Table {
        volumes::mounts(session, &request.vm, &list).await
    } else {
        Mounts::new()
    };
    output::print(session.global.output, &list, |list| table(list, &mounts))?;
    if let Some(offset) = list.next_offset {
        eprintln!("the directory has more entries: continue with --offset {offset}");
    }
    Ok(())
}

fn table(list: &v1::BackupFileList, mounts: &Mounts) -> String {
    let table = if list.path.is_empty() {
        let rows = list.volumes.iter().map(|volume| {
            [
                format!("/{}", volume.name),
                output::or_dash(mounts.get(&volume.name).map_or("", String::as_str)),
                output::or_dash(&volume.file_system),
                output::or_dash(&volume.label),
                output::size(volume.size_bytes),
                output::or_dash(&volume.obstacle),
            ]
        });
        let headings = ["VOLUME", "MOUNTED AT", "FILE SYSTEM", "LABEL", "SIZE", "NOT READABLE"];
        output::columns(headings, rows.map(|row| row.map(|cell| printable(&cell))))
    } else {
        output::columns(["MODE", "OWNER", "SIZE", "MODIFIED", "NAME"], list.entries.iter().map(row))
    };
    format!("{table}\n\n{}", origin(list.backup.as_ref(), list.fetched_bytes))
}

fn row(file: &v1::BackupFile) -> [String; 5] {
    let name = match file.kind.as_str() {
        "directory" => format!("{}/", file.name),
        "symlink" => format!("{} -> {}", file.name, file.link_target),
        _ => file.name.clone(),
    };
    [
        format!("{:04o}", file.mode),
        format!("{}:{}", file.uid, file.gid),
        if file.kind == "file" { output::size(file.size_bytes) } else { "-".to_owned() },
        output::moment(file.modified_unix_ms),
        printable(&name),
    ]
}

fn origin(backup: Option<&v1::Backup>, fetched_bytes: u64) -> String {
    let (id, at_unix_ms) = backup.map_or(("", 0), |it| (it.id.as_str(), it.at_unix_ms));
    let (id, at, fetched) = (short_id(id), output::moment(at_unix_ms), output::size(fetched_bytes));
    format!("backup {id} of {at}; {fetched} fetched from the repository so far")
}

async fn get(
    session: &Session,
    request: v1::DownloadBackupFileRequest,
    dest: PathBuf,
    force: bool,
) -> Result<(), Failure> {
    let what = format!("get {} from the backup of vm {}", request.path, request.vm);
    let is_stdout = dest.as_os_str() == "-";
    if is_stdout && std::io::stdout().is_terminal() {
        return Err(Failure::new(Exit::Usage, format!("cannot {what}"))
            .why("standard output is a terminal")
            .remedy("redirect it, or name a file"));
    }
    if !is_stdout && !dest.is_dir() {
        require_writable(&what, &dest, force)?;
    }
    let mut client = client(session);
    let chunks = session.call_within(OPEN_LIMIT, &what, client.download(request.clone())).await?;
    let mut download = Download::begin(what, chunks).await?;
    if is_stdout {
        return download.copy(output::bytes).await;
    }
    let name = local_name(&request, download.is_archive());
    let path = if dest.is_dir() { dest.join(name) } else { dest };
    require_writable(&download.what, &path, force)?;
    save(&mut download, &path, force).await?;
    let Download { header, size_bytes, fetched_bytes, .. } = download;
    let done = serde_json::json!({
        "backup": header.backup,
        "path": header.path,
        "file": path.to_string_lossy(),
        "size_bytes": size_bytes,
        "fetched_bytes": fetched_bytes,
    });
    output::print(session.global.output, &done, |_| {
        let (size, origin) =
            (output::size(size_bytes), origin(header.backup.as_ref(), fetched_bytes));
        printable(&format!("{} saved as {} ({size})\n{origin}", header.path, path.display()))
    })
}

/// The last component of the path that the user gave.
fn local_name(request: &v1::DownloadBackupFileRequest, is_archive: bool) -> String {
    let name = request.path.rsplit('/').find(|name| !matches!(*name, "" | "." | ".."));
    format!("{}{}", name.unwrap_or(&request.vm), if is_archive { ".tar" } else { "" })
}

fn require_writable(what: &str, path: &Path, force: bool) -> Result<(), Failure> {
    let (why, remedy) = match path.symlink_metadata() {
        Ok(found) if !found.is_file() => {
            ("is not a regular file", "name a file, or `-` for standard output")
        }
        Ok(_) if !force => ("already exists", "name another file, or pass --force"),
        _ => return Ok(()),
    };
    let why = format!("{} {why}", path.display());
    Err(Failure::new(Exit::Usage, format!("cannot {what}")).why(why).remedy(remedy))
}

/// Writes a temporary file beside `path`, and renames it when it is complete.
async fn save(download: &mut Download, path: &Path, force: bool) -> Result<(), Failure> {
    let failed = |error: std::io::Error| Failure::file("write", path, &error);
    let directory = path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let draft = tempfile::Builder::new().prefix(".download-").tempfile_in(directory);
    let mut draft = draft.map_err(failed)?;
    tokio::select! {
        copied = download.copy(|data| draft.write_all(data).map_err(failed)) => copied?,
        _ = tokio::signal::ctrl_c() => {
            return Err(Failure::new(Exit::Interrupted, "the download was interrupted"));
        }
    };
    draft.as_file().sync_all().map_err(failed)?;
    let named = if force { draft.persist(path) } else { draft.persist_noclobber(path) };
    named.map(drop).map_err(|error| failed(error.error))
}

struct Download {
    what: String,
    chunks: Streaming<v1::BackupFileChunk>,
    header: v1::BackupFileHeader,
    size_bytes: u64,
    fetched_bytes: u64,
}

impl Download {
    async fn begin(
        what: String,
        mut chunks: Streaming<v1::BackupFileChunk>,
    ) -> Result<Self, Failure> {
        let first = chunks.message().await.map_err(|status| Failure::status(&what, &status))?;
        let header = first.and_then(|first| first.header).ok_or_else(|| cut_short(&what))?;
        Ok(Self { what, chunks, header, size_bytes: 0, fetched_bytes: 0 })
    }

    fn is_archive(&self) -> bool {
        self.header.file.as_ref().is_some_and(|file| file.kind == "directory")
    }

    /// Reads to the end of the call, so that the audit log has its outcome.
    async fn copy(
        &mut self,
        mut write: impl FnMut(&[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let file = self.header.file.as_ref().filter(|_| !self.is_archive());
        let mut progress = v1::TransferProgress {
            step: "downloading".to_owned(),
            file: self.header.path.clone(),
            done_bytes: 0,
            total_bytes: file.map(|file| file.size_bytes),
        };
        let (bar, mut is_complete) = (Bar::new(), false);
        while let Some(chunk) =
            self.chunks.message().await.map_err(|status| Failure::status(&self.what, &status))?
        {
            write(&chunk.data)?;
            self.size_bytes += chunk.data.len() as u64;
            (self.fetched_bytes, is_complete) = (chunk.fetched_bytes, chunk.complete);
            progress.done_bytes = self.size_bytes;
            bar.show(&progress);
        }
        if is_complete { Ok(()) } else { Err(cut_short(&self.what)) }
    }
}

fn cut_short(what: &str) -> Failure {
    Failure::new(Exit::Failed, format!("cannot {what}"))
        .why("the node ended the call before the download was complete")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_local_name_is_one_component() {
        let name = |path: &str, is_archive: bool| {
            let (vm, path) = ("web".to_owned(), path.to_owned());
            local_name(
                &v1::DownloadBackupFileRequest { vm, path, ..Default::default() },
                is_archive,
            )
        };
        assert_eq!(name("/disk0/etc/fstab", false), "fstab");
        assert_eq!(name("/disk0/etc/./", true), "etc.tar");
        assert_eq!(name("/..", true), "web.tar");
    }
}
