//! The lab's tools inside a node: `serve` runs programs for the host (see `tests::lab::exec`),
//! `talk` keeps a TCP connection to a guest and reports what a client of that guest would notice,
//! `mirror` has a guest send back what it sends, and compares,
//! `knock` calls at a port as somebody who does not belong there, `load` has a guest's disk and network work,
//! `vm` is a VM's process that has no agent.

mod immutable;
mod knock;
mod load;
mod mirror;
mod serve;
mod stopping;
mod talk;
mod thin;

use std::os::unix::process::CommandExt;

use clap::Parser;

#[derive(Parser)]
#[command(about = "The lab's tools inside a node")]
enum Arguments {
    /// Runs programs for the lab's host.
    Serve {
        /// File that holds the lab's secret.
        #[arg(long)]
        token_file: std::path::PathBuf,
    },
    /// Keeps talking to a guest; prints a JSON report at the end, or at SIGTERM or SIGINT.
    Talk(talk::Options),
    /// Has a guest send back all that it sends, and compares, until SIGTERM or SIGINT; its report is in a file (JSON).
    Mirror(mirror::Options),
    /// Calls at a port as somebody who does not belong there; prints what came of it (JSON).
    Knock(knock::Options),
    /// Waits until a guest's probe answers and prints what it says of itself (JSON).
    Await {
        /// The guest's probe, host:port.
        address: std::net::SocketAddr,
        /// Give up after this many seconds.
        #[arg(long, default_value_t = 60)]
        seconds: u64,
    },
    /// Sends a guest's probe one command and prints its answer.
    Ask {
        /// The guest's probe, host:port.
        address: std::net::SocketAddr,
        /// The command.
        line: String,
    },
    /// Writes, checks or discards extents of a device or a file.
    Extents {
        /// The device or file.
        path: std::path::PathBuf,
        /// JSON, such as `["Write",{"seed":1,"first":0,"stride":8192,"count":2,"bytes":4096}]`.
        request: String,
    },
    /// Makes every write to these files fail.
    FailFiles {
        /// Files on ext4.
        #[arg(required = true)]
        files: Vec<std::path::PathBuf>,
    },
    /// Keeps a file below a loop device from being enlarged.
    StopGrowth {
        /// A file on ext4.
        file: std::path::PathBuf,
    },
    /// Creates empty volumes until a thin pool has no metadata space left.
    FillThinMetadata {
        /// The pool's name in `dmsetup ls`.
        pool: String,
    },
    /// Undoes `fail-files` and `stop-growth`.
    RepairFiles {
        /// Files on ext4.
        #[arg(required = true)]
        files: Vec<std::path::PathBuf>,
    },
    /// Puts a guest's disk and network under load; prints what they gave (JSON).
    Load {
        /// The guest's probe, host:port.
        address: std::net::SocketAddr,
    },
    /// Becomes the process of a VM, as an agent starts it.
    Vm {
        /// Launch description.
        launch: std::path::PathBuf,
    },
}

fn main() -> anyhow::Result<()> {
    match Arguments::parse() {
        Arguments::Serve { token_file } => serve::serve(&token_file),
        Arguments::Talk(options) => talk::talk(&options),
        Arguments::Mirror(options) => mirror::mirror(&options),
        Arguments::Knock(options) => knock::knock(&options),
        Arguments::Await { address, seconds } => talk::await_status(address, seconds),
        Arguments::Ask { address, line } => talk::print_answer(address, &line),
        Arguments::Extents { path, request } => {
            print!("{}", tests::guest::extents::perform(&path, &request)?);
            Ok(())
        }
        Arguments::FailFiles { files } => immutable::set(&files, immutable::IMMUTABLE),
        Arguments::StopGrowth { file } => immutable::set(&[file], immutable::APPEND_ONLY),
        Arguments::FillThinMetadata { pool } => thin::fill_metadata(&pool),
        Arguments::RepairFiles { files } => immutable::set(&files, 0),
        Arguments::Load { address } => load::load(address),
        Arguments::Vm { launch } => {
            let (mut command, agent) = tests::lab::vm_process::command(&launch)?;
            // An agent's end stays open: here in the VM's process itself.
            std::mem::forget(nix::unistd::dup(&agent)?);
            Err(command.exec().into())
        }
    }
}
