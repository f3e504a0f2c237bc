//! `clusterctl report`: a support bundle, made of ordinary API calls and this machine's logs.
//!
//! Invariants
//! - All content passes through [`filter`]. Secrets, plain files, console logs and the audit log are
//!   never requested.
//! - A source that fails or misses the deadline is listed in the bundle, and stops no other source.

mod bundle;
mod cluster;
mod filter;
mod host;

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use serde_json::json;
use tempfile::NamedTempFile;

use self::bundle::Bundle;
use crate::args::Global;
use crate::failure::{Exit, Failure, printable};
use crate::output;

const LIMIT_DEFAULT: Duration = Duration::from_secs(60);
const LIMIT_MAX: Duration = Duration::from_secs(3600);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// File to create [default: holdfast-report-TIME.tar.gz]
    file: Option<PathBuf>,
}

pub(crate) async fn run(global: &Global, args: Args) -> Result<(), Failure> {
    let now = SystemTime::now();
    let time = humantime::format_rfc3339_seconds(now).to_string();
    let name = format!("holdfast-report-{}", time.replace(['-', ':'], ""));
    let path = args.file.unwrap_or_else(|| PathBuf::from(format!("{name}.tar.gz")));
    if path.symlink_metadata().is_ok() {
        return Err(Failure::new(Exit::Refused, format!("cannot write {}", path.display()))
            .why("it already exists")
            .remedy("name another file"));
    }
    let failed = |error: std::io::Error| Failure::file("write", &path, &error);
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    // It has mode 0600. Creating it now reports a bad path before the wait.
    let file = NamedTempFile::new_in(directory.unwrap_or(Path::new("."))).map_err(failed)?;

    let bundle = Bundle::new(global.timeout.unwrap_or(LIMIT_DEFAULT).min(LIMIT_MAX));
    tokio::join!(cluster::collect(&bundle, global), host::collect(&bundle, global));
    let missing = bundle.missing();
    let version = env!("CARGO_PKG_VERSION");
    let summary = json!({ "version": version, "time": time, "missing": missing });
    bundle.add("summary.json", format!("{summary:#}\n"));
    bundle.write(file.as_file(), &name, now).map_err(failed)?;
    file.persist_noclobber(&path).map_err(|error| failed(error.error))?;

    let done = json!({ "file": path.to_string_lossy(), "missing": missing });
    output::print(global.output, &done, |_| {
        let mut text = format!("support bundle written to {}", path.display());
        for (name, why) in &missing {
            text += &printable(&format!("\nnot collected: {name}: {why}"));
        }
        text
    })
}
