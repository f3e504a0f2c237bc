//! `tests/bench`. `store`: the replicated configuration beside another store. Three members each, as
//! processes on this machine, mutual TLS 1.3, fsync on, the same load from the same clients; ours,
//! theirs, ours, theirs, so that what changes on the machine meanwhile touches both. `idle`: what our
//! three members take while nothing happens. `scale`: what a leader does for many learners. `ha`: what the
//! HA manager's plan takes as the cluster grows. `failover`: how soon VMs run elsewhere. `recovery`: how
//! soon many do. `migration`: VMs that move live, beside QEMU's. `vmm`: our VMM beside QEMU in all else.
//! `tracking`, `ktls` and `prefault`: what the kernel has besides for what a migration does.
//! `operations`: commands on one VM in a small and a large cluster. `storage`: fio and snapshots on pools.

mod backed;
mod etcd;
mod failover;
mod figures;
mod ha;
mod holdfast;
mod idle;
mod ktls;
mod load;
mod member;
mod migration;
mod operations;
mod prefault;
mod qemu;
mod recovery;
mod scale;
#[path = "../../tests/scale/sim/mod.rs"]
mod sim;
mod storage;
mod tls;
mod tracking;
mod vmm;
mod ways;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use clap::{Parser, Subcommand, ValueEnum};
use tokio::runtime::Runtime;

use figures::Figures;
use idle::Idle;
use load::Size;
use ways::Ways;

/// Benchmarks on this machine
#[derive(Parser)]
#[command(
    bin_name = "tests/bench",
    after_help = "Examples:\n  tests/bench store --vs etcd\n  tests/bench store --vs etcd --quick -o json\n  tests/bench idle --vms 1000 --seconds 600\n  tests/bench ha\n  tests/bench operations\n  tests/bench migration --vs qemu\n  tests/bench migration --vs qemu --lab\n  tests/bench vmm --vs qemu\n  tests/bench tracking\n  tests/bench ktls --kernel debian\n  tests/bench prefault\n  tests/bench scale --voters 5 --learners 300"
)]
struct Arguments {
    #[command(subcommand)]
    what: What,
    /// How to print the result
    #[arg(short, long, value_enum, default_value = "table", global = true)]
    output: Output,
    /// The parent of the data directories, on a real disk [default: the temporary directory]
    #[arg(long, global = true)]
    dir: Option<PathBuf>,
    /// Passed by `cargo bench`
    #[arg(long, hide = true, global = true)]
    bench: bool,
}

#[derive(Subcommand)]
enum What {
    /// The configuration store beside another store, with mutual TLS and fsync
    Store {
        /// The program to compare with
        #[arg(long, value_enum)]
        vs: Rival,
        /// A tenth of the keys and one round, for a first look
        #[arg(long)]
        quick: bool,
        /// Keys in the store [default: 99900; 10000 with --quick]
        #[arg(long, value_parser = clap::value_parser!(u32).range(1000..=99_900))]
        keys: Option<u32>,
    },
    /// The resources of an idle cluster, with many VMs configured and none running
    Idle {
        /// Number of configured VMs
        #[arg(long, default_value_t = 1000)]
        vms: usize,
        /// Idle time; from 3600 on, it includes the hourly comparison of the replicas
        #[arg(long, default_value_t = 300)]
        seconds: u64,
    },
    /// The HA planner's time for 10, 100 and 1,000 nodes with a hundred VMs each
    Ha,
    /// Time of the commands on one VM in a cluster of 500 and of 5,000 VMs, on this machine's own KVM
    Operations {
        /// Runs of each command at each size
        #[arg(long, default_value_t = 15, value_parser = clap::value_parser!(u32).range(1..))]
        rounds: u32,
    },
    /// How soon HA VMs run elsewhere after a power cut, on the lab's nodes
    Failover {
        /// Power cuts of a follower with the VMs, and as many of the leader
        #[arg(long, default_value_t = 10)]
        runs: u32,
        /// Only failures whose description contains this: `hung`, `leader`, `lost its power`
        #[arg(long, default_value = "", hide_default_value = true)]
        only: String,
    },
    /// The replicated pool beside QEMU on bare DRBD, bare dm-thin and other pools, in Debian lab nodes
    Storage {
        /// What to measure
        #[arg(long, value_delimiter = ',', default_value = "guest,profile,snapshot,pools")]
        parts: Vec<storage::Part>,
        /// The nodes' release
        #[arg(long, default_value_t = tests::lab::debian::Release::oldest_usable())]
        debian: tests::lab::debian::Release,
        /// Runs of each job on each target
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
        rounds: u32,
        /// Length of a run
        #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=300))]
        seconds: u32,
    },
    /// How soon a dead node's many VMs run elsewhere, on this machine's own KVM
    Recovery {
        /// HA VMs on the node that dies
        #[arg(long, default_value_t = 200)]
        vms: u32,
    },
    /// Live migration beside another VMM's, on this machine's own KVM over loopback, or between two lab nodes
    Migration {
        /// The program to compare with
        #[arg(long, value_enum)]
        vs: OtherVmm,
        /// Runs of each guest, alternating between the VMMs [default: 3, and 9 on the replicated pool]
        #[arg(long)]
        rounds: Option<u32>,
        /// Only guests whose description contains this
        #[arg(long, default_value = "", hide_default_value = true)]
        only: String,
        /// Move a Linux guest between two lab nodes [default where /dev/kvm cannot be opened]
        #[arg(long, conflicts_with = "only")]
        lab: bool,
        /// The downtime target of both VMMs between lab nodes
        #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u32).range(1..=3000))]
        lab_downtime_ms: u32,
        /// The guests' storage between lab nodes
        #[arg(long, value_delimiter = ',', default_value = "shared,replicated")]
        lab_pools: Vec<migration::lab::Pool>,
    },
    /// Starting, memory, disk, network, saving and restoring of VMs beside another VMM's
    Vmm {
        /// The program to compare with
        #[arg(long, value_enum)]
        vs: OtherVmm,
        /// Runs of each measurement, alternating between the VMMs
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
        rounds: u32,
    },
    /// Dirty page tracking: KVM's bitmap, which Holdfast uses, beside KVM's dirty ring
    Tracking {
        /// Runs of each guest, alternating between the methods
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
        rounds: u32,
    },
    /// Encryption of a migration's data in the VM's process, as Holdfast does it, beside kernel TLS
    Ktls {
        /// Runs, alternating between the methods
        #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
        rounds: u32,
        /// The kernel whose TLS is measured
        #[arg(long, value_enum, default_value = "host")]
        kernel: ktls::Kernel,
    },
    /// A migration's own TLS records beside those of rustls
    Records {
        /// Runs of each case, alternating between the methods
        #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
        rounds: u32,
    },
    /// A migration's target that faults in memory on demand, as Holdfast does, beside a thread that prefaults it
    Prefault {
        /// Runs of each case, alternating between the methods
        #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u32).range(1..))]
        rounds: u32,
    },
    /// The leader's messages, bytes, CPU time and failover with many learners. The
    /// voters are real, in one process; the learners are stand-ins that count
    Scale {
        /// Number of voters
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(2..=7))]
        voters: u16,
        /// Number of learners
        #[arg(long, default_value_t = 1000)]
        learners: u16,
        /// Writes per second, in the second half
        #[arg(long, default_value_t = 100)]
        writes: u32,
    },
}

#[derive(Clone, Copy, ValueEnum)]
enum Rival {
    /// Debian's etcd-server
    Etcd,
}

#[derive(Clone, Copy, ValueEnum)]
enum OtherVmm {
    /// Debian's qemu-system-x86
    Qemu,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Output {
    Table,
    Json,
}

fn main() -> anyhow::Result<()> {
    let Arguments { what, output, dir, bench: _ } = Arguments::parse();
    let dir = dir.unwrap_or_else(std::env::temp_dir);
    let runtime = Runtime::new()?;
    match what {
        What::Scale { voters, learners, writes } => {
            scale::measure(usize::from(voters), usize::from(learners), writes)?;
        }
        What::Failover { runs, only } => {
            let figures = failover::measure(runs, &only)?;
            match output {
                Output::Table => print!("{}", failover::table(&figures)),
                Output::Json => println!("{}", serde_json::to_string_pretty(&figures)?),
            }
        }
        What::Operations { rounds } => {
            let figures = operations::measure(rounds)?;
            match output {
                Output::Table => print!("{}", operations::table(&figures)),
                Output::Json => println!("{}", serde_json::to_string_pretty(&figures)?),
            }
        }
        What::Storage { parts, debian, rounds, seconds } => {
            let figures = storage::measure(debian, &parts, rounds, seconds)?;
            match output {
                Output::Table => print!("{}", storage::table(&figures)),
                Output::Json => println!("{}", serde_json::to_string_pretty(&figures)?),
            }
        }
        What::Recovery { vms } => {
            let figures = recovery::measure(vms)?;
            match output {
                Output::Table => print!("{}", recovery::table(&figures)),
                Output::Json => println!("{}", serde_json::to_string_pretty(&figures)?),
            }
        }
        What::Migration { vs: OtherVmm::Qemu, rounds, lab, lab_downtime_ms, lab_pools, .. }
            if lab || vmm::own_kvm().is_err() =>
        {
            let figures = migration::lab::measure(&lab_pools, rounds, lab_downtime_ms)?;
            match output {
                Output::Table => print!("{}", figures.table()),
                Output::Json => println!("{}", serde_json::to_string_pretty(&figures)?),
            }
        }
        What::Migration { vs: OtherVmm::Qemu, rounds, only, .. } => {
            let rounds = rounds.unwrap_or(3);
            let figures = migration::measure(rounds, &only, &dir)?;
            match output {
                Output::Table => print!("{}", migration::table(&figures)),
                Output::Json => println!("{}", migration::json(&figures)?),
            }
        }
        What::Vmm { vs: OtherVmm::Qemu, rounds } => {
            let figures = vmm::measure(rounds, &dir)?;
            match output {
                Output::Table => print!("{}", vmm::table(&figures)),
                Output::Json => println!("{}", serde_json::to_string_pretty(&figures)?),
            }
        }
        What::Tracking { rounds } => show(&tracking::measure(rounds)?, output)?,
        What::Ktls { rounds, kernel } => show(&ktls::measure(kernel, rounds, &dir)?, output)?,
        What::Records { rounds } => show(&ktls::plain::measure(rounds)?, output)?,
        What::Prefault { rounds } => show(&prefault::measure(rounds)?, output)?,
        What::Ha => {
            let figures = ha::measure()?;
            match output {
                Output::Table => print!("{}", ha::table(&figures)),
                Output::Json => println!("{}", serde_json::to_string_pretty(&figures)?),
            }
        }
        What::Store { vs: Rival::Etcd, quick, keys } => {
            let size = if quick { Size::QUICK } else { Size::FULL };
            let size = keys.map_or(size, |keys| size.with_keys(keys as usize));
            let (ours, theirs) = runtime.block_on(compare(size, &dir))?;
            match output {
                Output::Table => print!("{}", figures::table(&ours, &theirs)),
                Output::Json => println!("{}", figures::json(&ours, &theirs)?),
            }
        }
        What::Idle { vms, seconds } => {
            let folder = tempfile::tempdir_in(&dir).context("no folder for the members")?;
            let idle = Idle { vms, during: Duration::from_secs(seconds) };
            let costs = runtime.block_on(idle::measure(folder.path(), idle))?;
            match output {
                Output::Table => print!("{}", idle::table(&costs)),
                Output::Json => println!("{}", serde_json::to_string_pretty(&costs)?),
            }
        }
    }
    Ok(())
}

fn show(figures: &Ways, output: Output) -> serde_json::Result<()> {
    match output {
        Output::Table => print!("{}", ways::table(figures)),
        Output::Json => println!("{}", serde_json::to_string_pretty(figures)?),
    }
    Ok(())
}

async fn compare(size: Size, dir: &Path) -> anyhow::Result<(Figures, Figures)> {
    etcd::present()?;
    let folder = || tempfile::tempdir_in(dir).context("no folder for the members");
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    for round in 1..=size.rounds {
        eprintln!("round {round} of {}: holdfast", size.rounds);
        let own = folder()?;
        let mut members = holdfast::start(own.path()).await?;
        ours.push(load::measure(&mut members, size).await?);
        drop(members);
        eprintln!("round {round} of {}: etcd", size.rounds);
        let own = folder()?;
        let mut members = etcd::start(own.path()).await?;
        theirs.push(load::measure(&mut members, size).await?);
    }
    Ok((Figures::median(&ours), Figures::median(&theirs)))
}
