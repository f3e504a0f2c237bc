//! What the VMs' processes know of their guests, and which sign of life each is to look for.

use std::time::Duration;

use proto::v1::{GuestAgent, GuestCrash, Heartbeat};
use proto::{LifeSign, Name};

use super::{Supervisor, VmError};

/// Nothing of this waits for a guest or a disk.
const LIMIT: Duration = Duration::from_secs(5);

impl Supervisor {
    /// What the guest's agent last said. `None`: the VM does not run here, or its process has not answered yet.
    #[must_use]
    pub fn guest_agent(&self, name: &Name) -> Option<GuestAgent> {
        self.live(name).ok()?.last().guest_agent.clone()
    }

    /// The last crash that the guest has reported, also if it has rebooted since. Never blocks on a process.
    #[must_use]
    pub fn guest_crash(&self, name: &Name) -> Option<GuestCrash> {
        self.live(name).ok()?.last().guest_crash.clone()
    }

    /// The sign of life that the guest is to give, if it has: whoever runs the VM next need not wait for the first.
    pub fn heard(&self, name: &Name) -> Option<LifeSign> {
        self.live(name).ok()?.last().heard
    }

    /// Has an HA VM's process end when its guest gives this sign no more. Told the same again, it is not asked.
    ///
    /// # Errors
    /// [`VmError`].
    pub async fn set_heartbeat(&self, name: &Name, heartbeat: &Heartbeat) -> Result<(), VmError> {
        let live = self.live(name)?;
        if live.last().heartbeat.as_ref() == Some(heartbeat) {
            return Ok(());
        }
        if let Ok(LifeSign::Port(port)) = heartbeat.sign.parse() {
            live.give_probe(port)?;
        }
        let mut client = live.client.clone();
        let request = client.set_heartbeat(heartbeat.clone());
        live.ask("setting its heartbeat", LIMIT, request).await?;
        live.last().heartbeat = Some(heartbeat.clone());
        Ok(())
    }
}
