//! `node-agent rebuild`: gets a node whose database is damaged another copy from the others, while its
//! agent is stopped. What it does, and why so, is in `cluster::rebuild`.

use anyhow::Context as _;

use super::{cluster_config, lock_run_folder, on_a_runtime};
use crate::config::Config;

/// As [`rebuild`], on a runtime of its own.
///
/// # Errors
/// As there.
pub fn run(config: &Config, from: Option<&str>, force: bool) -> anyhow::Result<()> {
    on_a_runtime(rebuild(config, from, force))
}

/// Says what is done, and does it. `from`: a member's address, `host:port`. `force`: also where the
/// database can be read.
///
/// # Errors
/// It can be tried again.
pub async fn rebuild(config: &Config, from: Option<&str>, force: bool) -> anyhow::Result<()> {
    // The agent that runs has it, and the data folder too.
    let _agent = lock_run_folder(&config.run_dir).context(
        "this node's agent must be stopped first (`systemctl stop holdfast-node-agent`)",
    )?;
    eprintln!(
        "This node will give up its vote and start with an empty database, which it copies from the other\nmembers. It keeps its identity; its VMs and their disks are not touched."
    );
    let kept = cluster::rebuild(&cluster_config(config), from, force).await?;
    println!(
        "old database {}: delete it once this node is healthy\nnext         start the agent; `clusterctl cluster status` shows when it has caught up and votes again",
        kept.display()
    );
    Ok(())
}
