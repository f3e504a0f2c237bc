//! Gives power fencing priority over status queries: many fence devices allow one session at a time.

use std::time::Duration;

use tokio::sync::{Mutex, watch};

/// What only asks is gone at once. If not, nobody waits longer for it.
const GIVE_WAY_LIMIT: Duration = Duration::from_millis(500);

/// Keeps what only asks away from a fencing.
#[derive(Debug)]
pub struct FenceDevices {
    /// How many nodes are being switched off or on.
    at_work: watch::Sender<usize>,
    asked: Mutex<()>,
}

/// Nothing but this is done to nodes' power, and nothing is asked. Until it is dropped.
#[derive(Debug)]
pub struct FenceDevicesGuard<'a>(&'a FenceDevices);

impl FenceDevices {
    pub fn new() -> Self {
        Self { at_work: watch::Sender::new(0), asked: Mutex::new(()) }
    }

    /// For whoever is about to switch a node off or on: ends what asks.
    pub async fn take(&self) -> FenceDevicesGuard<'_> {
        self.at_work.send_modify(|count| *count += 1);
        let taken = FenceDevicesGuard(self);
        drop(tokio::time::timeout(GIVE_WAY_LIMIT, self.asked.lock()).await);
        taken
    }

    /// Asks, one after the other. `None`: a node is switched off or on.
    pub async fn ask<T>(&self, agents: impl Future<Output = T>) -> Option<T> {
        let _turn = self.asked.lock().await;
        let mut at_work = self.at_work.subscribe();
        let given_way = async { drop(at_work.wait_for(|count| *count > 0).await) };
        tokio::select! {
            biased;
            () = given_way => None,
            answers = agents => Some(answers),
        }
    }
}

impl Drop for FenceDevicesGuard<'_> {
    fn drop(&mut self) {
        self.0.at_work.send_modify(|count| *count -= 1);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn what_asks_has_ended_before_a_node_is_switched_off_and_nothing_asks_meanwhile() {
        let devices = Arc::new(FenceDevices::new());
        let (asks, begun) = oneshot::channel();
        let (agent, mut killed) = oneshot::channel::<()>();
        let asked = tokio::spawn({
            let devices = devices.clone();
            async move {
                let agent = async move {
                    let _agent = agent;
                    asks.send(()).unwrap();
                    std::future::pending::<()>().await;
                };
                devices.ask(agent).await
            }
        });
        begun.await.unwrap();
        let (first, second) = (devices.take().await, devices.take().await);
        assert_eq!(killed.try_recv(), Err(oneshot::error::TryRecvError::Closed));
        assert_eq!(asked.await.unwrap(), None);
        drop(first);
        assert_eq!(devices.ask(async { 1 }).await, None, "another one is being switched off");
        drop(second);
        assert_eq!(devices.ask(async { 1 }).await, Some(1));
    }
}
