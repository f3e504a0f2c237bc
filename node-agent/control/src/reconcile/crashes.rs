//! Adds the crashes that guests report to their VMs' events. The VM's process decides about a restart.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use proto::Name;
use proto::record::Placement;
use proto::v1::GuestCrash;

use crate::node::Node;
use crate::store::UpdateError;

const EVERY: Duration = Duration::from_secs(1);
/// The end of the year 9999. A later time cannot be formatted.
const UNIX_SECONDS_MAX: u64 = 253_402_300_799;

/// Runs for the agent's life.
pub async fn follow(node: Arc<Node>) {
    let mut recorded = BTreeMap::<Name, String>::new();
    loop {
        tokio::time::sleep(EVERY).await;
        let before = std::mem::take(&mut recorded);
        for vm in node.supervisor.running() {
            let Some(crash) = node.supervisor.guest_crash(&vm.name) else { continue };
            let event = event_of(&crash);
            if before.get(&vm.name) != Some(&event) {
                let noted = node.store.update_placement(&vm.name, |placement| {
                    if placement.vm_id != vm.vm_id || !is_new(&placement.events, &event) {
                        return Err("the event is not needed".to_owned());
                    }
                    placement.note(event.clone());
                    Ok(())
                });
                if !matches!(noted.await, Ok(_) | Err(UpdateError::Refused(..))) {
                    continue;
                }
            }
            recorded.insert(vm.name, event);
        }
    }
}

/// It has the time of the crash, so every agent that sees the crash makes the same event.
fn event_of(crash: &GuestCrash) -> String {
    let time = UNIX_EPOCH + Duration::from_secs(crash.unix_seconds.min(UNIX_SECONDS_MAX));
    format!("{} the guest crashed: {}", humantime::format_rfc3339_seconds(time), crash.cause)
}

/// An earlier agent, or the source of a migration, may have recorded the event, and newer ones may have displaced it.
fn is_new(events: &[String], event: &str) -> bool {
    let is_displaced =
        events.len() >= Placement::EVENTS_MAX && events.iter().all(|it| it.as_str() > event);
    !is_displaced && events.iter().all(|it| it != event)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crash_is_recorded_once() {
        let at = |unix_seconds| {
            event_of(&GuestCrash {
                cause: "kernel panic".to_owned(),
                unix_seconds,
                rebooted: false,
            })
        };
        assert_eq!(at(60), "1970-01-01T00:01:00Z the guest crashed: kernel panic");
        assert!(at(u64::MAX).starts_with("9999-12-31T"));
        let events: Vec<String> = (100..).take(Placement::EVENTS_MAX).map(at).collect();
        assert_eq!([99, 100, 999].map(|time| is_new(&events, &at(time))), [false, false, true]);
        assert!(is_new(&events[1..], &at(99)));
    }
}
