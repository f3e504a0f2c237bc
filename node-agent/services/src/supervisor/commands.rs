//! Commands in a guest. The VM's process talks to the guest agent.

use std::time::Duration;

use proto::Name;
use proto::v1::{GuestCommand, PollCommandRequest, StartCommandRequest};

use super::{Supervisor, VmError};

/// Longer than the process waits for the guest agent.
const LIMIT: Duration = Duration::from_secs(27);

impl Supervisor {
    pub async fn start_command(
        &self,
        name: &Name,
        request: StartCommandRequest,
    ) -> Result<GuestCommand, VmError> {
        let live = self.live(name)?;
        let mut client = live.client.clone();
        live.answer("starting the command", LIMIT, client.start_command(request)).await
    }

    pub async fn poll_command(&self, name: &Name, pid: i64) -> Result<GuestCommand, VmError> {
        let live = self.live(name)?;
        let mut client = live.client.clone();
        let request = PollCommandRequest { vm: name.to_string(), pid };
        live.answer("waiting for the command", LIMIT, client.poll_command(request)).await
    }
}
