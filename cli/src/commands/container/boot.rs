//! Tells the user that a call waits for a container to boot.

use std::io::Write as _;
use std::time::Duration;

use proto::v1;
use proto::v1::containers_client::ContainersClient;

use crate::connect::Session;

const NOTICE_AFTER: Duration = Duration::from_secs(3);

/// Awaits `call`. If that is slow and the container is booting, says so once on standard error.
pub(super) async fn with_notice<T>(
    session: &Session,
    name: &str,
    call: impl Future<Output = T>,
) -> T {
    let notice = async {
        tokio::time::sleep(NOTICE_AFTER).await;
        let mut client = ContainersClient::new(session.channel.clone());
        let shown = client.show(v1::VmRequest { vm: name.to_owned() }).await;
        if shown.is_ok_and(|shown| is_booting(shown.get_ref())) {
            let line = format!("waiting for {name} to answer\n");
            // A failure to write there could not be reported.
            let _ = std::io::stderr().write_all(line.as_bytes());
        }
        std::future::pending::<T>().await
    };
    tokio::select! {
        answer = call => answer,
        never = notice => never,
    }
}

/// The state is empty until the container's init answers, and also while it is too busy to.
fn is_booting(container: &v1::Container) -> bool {
    let is_up = |vm: &v1::Vm| !vm.paused && matches!(vm.phase.as_str(), "starting" | "started");
    container.vm.as_ref().is_some_and(is_up) && matches!(container.state.as_str(), "" | "starting")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_boots_until_its_program_runs() {
        let of = |phase: &str, state: &str| {
            let vm = Some(v1::Vm { phase: phase.to_owned(), ..v1::Vm::default() });
            is_booting(&v1::Container { vm, state: state.to_owned(), ..v1::Container::default() })
        };
        assert!(of("starting", "") && of("started", "") && of("started", "starting"));
        assert!(!of("started", "running") && !of("stopped", "") && !of("migrating", ""));
    }
}
