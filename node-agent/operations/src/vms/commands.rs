//! Commands in the guest of a VM that runs on this node, through its guest agent.

use proto::v1::{GuestCommand, StartCommandRequest};
use proto::{Name, Reason};

use super::Vms;
use crate::access::Caller;
use crate::failure::Failure;
use crate::supervisor::VmError;

/// In JSON and base64, both must fit into the 64 KiB buffer of the guest agent's port.
const COMMAND_BYTES: usize = 16 << 10;
const STDIN_BYTES: usize = 32 << 10;

/// Starts a program in the guest.
pub async fn start(
    vms: &Vms,
    caller: &Caller,
    vm: &Name,
    request: StartCommandRequest,
) -> Result<GuestCommand, Failure> {
    check(&request)?;
    // Arguments may hold secrets.
    tracing::info!(%vm, user = %caller.user, program = ?request.command[0], "running a command");
    vms.supervisor.start_command(vm, request).await.map_err(|error| explain(vm, error))
}

/// The state of a started command.
pub async fn poll(vms: &Vms, vm: &Name, pid: i64) -> Result<GuestCommand, Failure> {
    vms.supervisor.poll_command(vm, pid).await.map_err(|error| explain(vm, error))
}

fn check(request: &StartCommandRequest) -> Result<(), Failure> {
    let invalid = |cause: String| Err(Failure::new(Reason::InvalidArgument, cause));
    if request.command.first().is_none_or(String::is_empty) {
        return invalid("the command names no program".to_owned());
    }
    if serde_json::to_vec(&request.command).map_err(Failure::internal)?.len() > COMMAND_BYTES {
        return invalid(format!("the command is longer than {} KiB", COMMAND_BYTES >> 10));
    }
    if request.stdin.len() > STDIN_BYTES {
        return invalid(format!("the command's input is longer than {} KiB", STDIN_BYTES >> 10));
    }
    Ok(())
}

fn explain(vm: &Name, error: VmError) -> Failure {
    match error {
        VmError::NotRunning(_) => {
            Failure::new(Reason::WrongState, format!("VM `{vm}` is not running"))
                .with_remedy(format!("start it with `clusterctl vm start {vm}`"))
        }
        error if error.is_unimplemented() => {
            let cause = format!("VM `{vm}` runs an old VMM, which cannot run commands");
            Failure::new(Reason::RestartRequired, cause)
                .with_remedy("migrate the VM, or stop and start it")
        }
        error => error.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_must_name_a_program_and_fit_the_port() {
        let checked = |command: &[&str], stdin_bytes: usize| {
            let command = command.iter().map(|word| (*word).to_owned()).collect();
            let stdin = vec![0; stdin_bytes];
            check(&StartCommandRequest { vm: String::new(), command, stdin }).is_ok()
        };
        assert!(checked(&["cat"], STDIN_BYTES));
        assert!(!checked(&["cat"], STDIN_BYTES + 1));
        assert!(!checked(&[], 0) && !checked(&[""], 0));
        assert!(!checked(&["echo", &"\"".repeat(COMMAND_BYTES / 2)], 0), "escapes count");
    }
}
