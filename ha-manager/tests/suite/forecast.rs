//! The forecast of a drain names the VMs that would not migrate live.

use ha_manager::forecast::{DrainEffect, forecast_drain};

use crate::common::{Cluster, id};

fn forecast(text: &str) -> Vec<String> {
    let Cluster { state, observations, policy, .. } = Cluster::new(text);
    let effects = forecast_drain(&state, &observations, &policy, id("node1"));
    let lines = effects.into_iter().map(|(vm, effect)| match effect {
        DrainEffect::Migrates => format!("{vm} migrates"),
        DrainEffect::Restarts(cause) => format!("{vm} restarts: {cause}"),
        DrainEffect::Stays(cause) => format!("{vm} stays: {cause}"),
    });
    lines.collect()
}

#[test]
fn a_forecast_tells_migrations_from_restarts_and_vms_that_stay() {
    let effects = forecast(
        "node1 alive 8192MiB\nnode2 alive 8192MiB
         vm a on node1 started\nvm b on node1 started local\nvm c on node1 started cold
         vm d on node1 started cold ha\nvm off on node1 stopped down\nvm other on node2 started",
    );
    let expected = [
        "a migrates",
        "b stays: it has files in a local pool",
        "c stays: it cannot migrate live",
        "d restarts: it cannot migrate live",
    ];
    assert_eq!(effects, expected);
}

#[test]
fn a_forecast_gives_free_memory_away_only_once() {
    let effects = forecast(
        "node1 alive 8192MiB\nnode2 alive 1024MiB
         vm a on node1 started 600MiB\nvm b on node1 started 600MiB priority=5",
    );
    let full = "a stays: no node can take the VM: node2: the node does not have enough free memory";
    assert_eq!(effects, [full, "b migrates"]);
    let alone = forecast("node1 alive\nvm a on node1 started ha");
    assert_eq!(alone, ["a stays: no node can take the VM"]);
}
