//! Tells the processes of this node's HA VMs by what their guests are to show that they live (`ha.heartbeat` of their
//! documents, which may change while they run). The processes look, and end when nothing comes any more.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster::Consistency;
use futures::StreamExt as _;
use proto::record::Requested;
use proto::v1::Heartbeat;
use proto::{Name, Revision};

use crate::node::Node;
use crate::store::{RecordError, Versioned};

const EVERY: Duration = Duration::from_secs(5);
/// Processes that are told at once.
const AT_ONCE: usize = 16;

/// What the documents want, by their revisions.
type Wanted = BTreeMap<Name, (Revision, Heartbeat)>;

/// For the agent's life.
pub async fn follow(node: Arc<Node>) {
    let mut wanted = Wanted::new();
    let mut ticks = tokio::time::interval(EVERY);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let running = node.supervisor.running();
        let ha: Vec<Name> = running.into_iter().filter(|vm| vm.ha).map(|vm| vm.name).collect();
        wanted.retain(|name, _| ha.contains(name));
        for name in &ha {
            if let Err(error) = read(&node, name, &mut wanted).await {
                tracing::debug!(vm = %name, "cannot read the guest's heartbeat: {error}");
            }
        }
        let told = wanted
            .iter()
            .map(|(name, (_, heartbeat))| tell(&node, name.clone(), heartbeat.clone()));
        let told: Vec<_> = told.collect();
        futures::stream::iter(told).buffer_unordered(AT_ONCE).collect::<()>().await;
    }
}

async fn read(node: &Node, name: &Name, wanted: &mut Wanted) -> Result<(), RecordError> {
    let document = node.store.document(name, Consistency::Stale).await?;
    let Some(Versioned { value, revision }) = document else { return Ok(()) };
    if wanted.get(name).is_none_or(|(known, _)| *known != revision) {
        wanted.insert(name.clone(), (revision, heartbeat(&value)));
    }
    Ok(())
}

fn heartbeat(document: &str) -> Heartbeat {
    let Ok(spec) = crate::store::lenient::vm_spec(document) else { return Heartbeat::default() };
    Heartbeat {
        sign: spec.ha.heartbeat.map(|sign| sign.to_string()).unwrap_or_default(),
        // Also without a sign: it is the limit for a guest that has crashed.
        limit_ms: spec.ha.heartbeat_limit.as_ms(),
    }
}

async fn tell(node: &Node, name: Name, heartbeat: Heartbeat) {
    // One that HA is to ignore is not started again by itself.
    let requested = node.board.get(&name).map(|placement| placement.value.requested);
    let looked_after = requested == Some(Requested::Started);
    let heartbeat = if looked_after { heartbeat } else { Heartbeat::default() };
    if let Err(error) = node.supervisor.set_heartbeat(&name, &heartbeat).await {
        tracing::debug!(vm = %name, "{error}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_heartbeat_is_what_the_document_says() {
        let document = |ha: &str| {
            format!("name = \"a\"\nmemory = \"64MiB\"\n[[disks]]\nimage = \"p/a\"\n[ha]\n{ha}")
        };
        let wanted = heartbeat(&document("heartbeat = \"guest-agent\"\n"));
        assert_eq!((wanted.sign.as_str(), wanted.limit_ms), ("guest-agent", 60_000));
        let wanted = heartbeat(&document("heartbeat = \"[::1]:80\"\nheartbeat_limit = \"10s\"\n"));
        assert_eq!((wanted.sign.as_str(), wanted.limit_ms), ("[::1]:80", 10_000));
        let wanted = heartbeat(&document("enabled = true\n"));
        assert_eq!((wanted.sign.as_str(), wanted.limit_ms), ("", 60_000));
    }
}
