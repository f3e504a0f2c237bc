//! `clusterctl top`: the current load of nodes and VMs.

use std::cmp::Reverse;
use std::io::IsTerminal;
use std::time::Duration;

use proto::v1::nodes_client::NodesClient;
use proto::v1::{self, ResourceUsage};
use serde::Serialize;

use super::usage;
use super::vm::Filters;
use crate::args::Format;
use crate::connect::Session;
use crate::failure::{Exit, Failure};
use crate::output;

/// Agents take a sample this often.
const REFRESH: Duration = Duration::from_secs(5);
/// VMs on a screen that refreshes.
const SCREEN_VMS: usize = 20;
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Order of the VMs, highest use first
    #[arg(long, value_enum, default_value_t)]
    sort: Sort,
    /// Show at most N VMs [default: 20 on a refreshing screen, else all]
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
    /// Print once and exit. Implied by JSON or YAML output, and if the output is not a terminal
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    filters: Filters,
}

#[derive(Debug, Clone, Copy, Default, clap::ValueEnum)]
enum Sort {
    /// CPU time per second
    #[default]
    Cpu,
    /// Memory used on the node
    Memory,
    /// Bytes read and written per second
    Disk,
    /// Bytes received and sent per second
    Network,
    /// Alphabetical
    Name,
}

impl Sort {
    fn weight(self, usage: &ResourceUsage) -> u64 {
        match self {
            Self::Cpu => usage.cpu_milli,
            Self::Memory => usage.memory_used_bytes,
            Self::Disk => usage.disk_read_bytes_s.saturating_add(usage.disk_written_bytes_s),
            Self::Network => {
                usage.network_received_bytes_s.saturating_add(usage.network_sent_bytes_s)
            }
            Self::Name => 0,
        }
    }
}

#[derive(Debug, Serialize)]
struct Screen {
    nodes: Vec<Row>,
    vms: Vec<Row>,
    /// The running VMs that `--limit` hides.
    more_vms: usize,
}

/// A node or a VM.
#[derive(Debug, Serialize)]
struct Row {
    name: String,
    /// Of a VM.
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<String>,
    state: String,
    cpus: u32,
    memory_bytes: u64,
    usage: Option<ResourceUsage>,
}

pub(crate) async fn run(session: &Session, args: Args) -> Result<(), Failure> {
    let format = session.global.output;
    if args.once || format != Format::Table || !std::io::stdout().is_terminal() {
        let screen = read(session, &args, usize::MAX).await?;
        return output::print(format, &screen, table);
    }
    session.within("show the load", refresh(session, &args)).await
}

async fn refresh(session: &Session, args: &Args) -> Result<(), Failure> {
    loop {
        let text = match read(session, args, SCREEN_VMS).await {
            Ok(screen) => table(&screen),
            // An outage is when people watch this screen.
            Err(failure) if matches!(failure.exit, Exit::Unreachable | Exit::Timeout) => {
                failure.to_string()
            }
            Err(failure) => return Err(failure),
        };
        output::line(&format!("{CLEAR_SCREEN}{text}"))?;
        tokio::time::sleep(REFRESH).await;
    }
}

async fn read(session: &Session, args: &Args, default_limit: usize) -> Result<Screen, Failure> {
    let mut client = NodesClient::new(session.channel.clone());
    let nodes = session.call("list nodes", client.list(v1::ListNodesRequest {})).await?.nodes;
    let vms = args.filters.clone().list(session).await?.vms;
    Ok(screen(nodes, vms, args.sort, args.limit.unwrap_or(default_limit)))
}

fn screen(nodes: Vec<v1::Node>, mut vms: Vec<v1::Vm>, sort: Sort, limit: usize) -> Screen {
    vms.retain(|vm| vm.usage.is_some() || vm.phase == "started");
    vms.sort_by_cached_key(|vm| {
        (Reverse(sort.weight(&vm.usage.unwrap_or_default())), vm.name.clone())
    });
    let more_vms = vms.len().saturating_sub(limit);
    let nodes = nodes.into_iter().map(|node| Row {
        name: node.name,
        node: None,
        state: node.state,
        cpus: node.cpus,
        memory_bytes: node.memory_bytes,
        usage: node.usage,
    });
    let vms = vms.into_iter().take(limit).map(|vm| Row {
        name: vm.name,
        node: Some(vm.node),
        state: vm.phase,
        cpus: vm.cpus,
        memory_bytes: vm.memory_bytes,
        usage: vm.usage,
    });
    Screen { nodes: nodes.collect(), vms: vms.collect(), more_vms }
}

fn table(screen: &Screen) -> String {
    let part = |first: &str, second: &str, rows: &[Row]| {
        let headings =
            [first, second, "CPU", "MEMORY", "READ/S", "WRITE/S", "RX/S", "TX/S", "UPTIME"];
        output::columns(headings, rows.iter().map(cells))
    };
    let (nodes, vms) = (part("NODE", "STATE", &screen.nodes), part("VM", "NODE", &screen.vms));
    match screen.more_vms {
        0 => format!("{nodes}\n\n{vms}"),
        more => format!("{nodes}\n\n{vms}\nand {more} more; see --limit"),
    }
}

fn cells(row: &Row) -> [String; 9] {
    let known = |text: &dyn Fn(&ResourceUsage) -> String| {
        row.usage.as_ref().map_or_else(|| "-".to_owned(), text)
    };
    // A node's use includes the host's, so it can exceed `memory_bytes`.
    let total_bytes = row.usage.map(|it| it.memory_total_bytes).filter(|bytes| *bytes > 0);
    [
        row.name.clone(),
        row.node.as_ref().unwrap_or(&row.state).clone(),
        known(&|it| usage::cpu(it, row.cpus)),
        format!(
            "{}/{}",
            known(&|it| usage::short(it.memory_used_bytes)),
            usage::short(total_bytes.unwrap_or(row.memory_bytes))
        ),
        known(&|it| usage::short(it.disk_read_bytes_s)),
        known(&|it| usage::short(it.disk_written_bytes_s)),
        known(&|it| usage::short(it.network_received_bytes_s)),
        known(&|it| usage::short(it.network_sent_bytes_s)),
        known(&|it| usage::duration(it.uptime_s)),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nodes_use_is_shown_against_all_its_memory_if_it_reports_that() {
        for (memory_total_bytes, shown) in [(8 << 30, 8 << 30), (0, 6 << 30)] {
            let usage = Some(ResourceUsage { memory_total_bytes, ..ResourceUsage::default() });
            let node = v1::Node { memory_bytes: 6 << 30, usage, ..v1::Node::default() };
            let screen = screen(vec![node], Vec::new(), Sort::Name, 1);
            let [_, _, _, memory, ..] = cells(&screen.nodes[0]);
            assert!(memory.ends_with(&format!("/{}", usage::short(shown))), "{memory}");
            assert_eq!(screen.nodes[0].memory_bytes, 6 << 30);
        }
    }

    #[test]
    fn running_vms_are_sorted_and_limited() {
        let vm = |name: &str, cpu_milli, disk_written_bytes_s| v1::Vm {
            name: name.to_owned(),
            usage: Some(ResourceUsage {
                cpu_milli,
                disk_written_bytes_s,
                ..ResourceUsage::default()
            }),
            ..v1::Vm::default()
        };
        let stopped = v1::Vm { phase: "stopped".to_owned(), ..v1::Vm::default() };
        let vms = vec![vm("b", 900, 1), vm("a", 10, 2), vm("c", 500, 3), stopped];
        for (sort, first) in
            [(Sort::Cpu, ["b", "c"]), (Sort::Disk, ["c", "a"]), (Sort::Name, ["a", "b"])]
        {
            let screen = screen(Vec::new(), vms.clone(), sort, 2);
            assert!(screen.vms.iter().map(|row| row.name.as_str()).eq(first), "{screen:?}");
            assert!(table(&screen).ends_with("and 1 more; see --limit"));
        }
    }
}
