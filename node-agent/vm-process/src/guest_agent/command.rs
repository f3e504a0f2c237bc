//! Commands that the guest agent runs in the guest.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use proto_internal::v1::{GuestCommand, StartCommandRequest};
use tonic::Status;

use super::talk::{CommandStatus, OUTPUT_BYTES, Unanswered};
use crate::control::Control;

/// How long the guest agent may take to start a program, or to send its output.
const LIMIT: Duration = Duration::from_secs(20);

impl Control {
    pub(crate) fn start_command(
        &self,
        request: &StartCommandRequest,
    ) -> Result<GuestCommand, Status> {
        let Some((program, arguments)) = request.command.split_first() else {
            return Err(Status::invalid_argument("the command is empty"));
        };
        self.must_run_commands()?;
        self.must_have_agent()?;
        let input = STANDARD.encode(&request.stdin);
        let started = self.guest_agent.talk().start_command(program, arguments, &input, LIMIT);
        let pid = started.map_err(|error| unanswered(&error, "the command may have started"))?;
        Ok(GuestCommand { pid, ..GuestCommand::default() })
    }

    pub(crate) fn poll_command(&self, pid: i64) -> Result<GuestCommand, Status> {
        // The result is sent only once, so it is not asked for while the guest may stop in mid-answer.
        if self.must_run_commands().is_err() {
            return Ok(GuestCommand { pid, ..GuestCommand::default() });
        }
        self.must_have_agent()?;
        let mut talk = self.guest_agent.talk();
        let status = self.guest_agent.port.without_loss(|| talk.command_status(pid, LIMIT));
        drop(talk);
        decode(pid, &status.map_err(|error| unanswered(&error, "the command may still run"))?)
    }

    fn must_run_commands(&self) -> Result<(), Status> {
        let state = self.state();
        state.must_be_live("asked to run a command")?;
        self.must_have_space()?;
        if state.paused {
            return Err(Status::failed_precondition("the VM is paused: resume it first"));
        }
        Ok(())
    }

    fn must_have_agent(&self) -> Result<(), Status> {
        if self.guest_agent.port.wait_open(Duration::ZERO) {
            return Ok(());
        }
        Err(Status::failed_precondition(
            "no guest agent is running: install and start qemu-guest-agent in the guest, or wait \
             until the guest has booted",
        ))
    }
}

fn unanswered(error: &Unanswered, consequence: &str) -> Status {
    Status::failed_precondition(match error {
        Unanswered::Silent => format!("the guest agent does not answer; {consequence}"),
        Unanswered::Refused(reason) => format!("the guest agent refused: {reason}"),
    })
}

fn decode(pid: i64, status: &CommandStatus) -> Result<GuestCommand, Status> {
    let stream = |data: &str| {
        let decoded = STANDARD.decode(data);
        decoded.map_err(|_| Status::failed_precondition("the guest agent sent invalid output"))
    };
    let (mut stdout, mut stderr) = (stream(&status.out_data)?, stream(&status.err_data)?);
    let truncated = stdout.len().max(stderr.len()) > OUTPUT_BYTES;
    stdout.truncate(OUTPUT_BYTES);
    stderr.truncate(OUTPUT_BYTES);
    let (exited, exit_code, signal) = (status.exited, status.exitcode, status.signal);
    Ok(GuestCommand { pid, exited, exit_code, signal, stdout, stderr, truncated })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_is_binary_and_cut_only_beyond_the_limit() {
        let with = |out_data: String| {
            decode(7, &CommandStatus { exited: true, out_data, ..CommandStatus::default() })
        };
        assert_eq!(with("AP8K".to_owned()).unwrap().stdout, [0, 0xff, b'\n']);
        for (length, truncated) in [(OUTPUT_BYTES, false), (OUTPUT_BYTES + 1, true)] {
            let command = with(STANDARD.encode(vec![1_u8; length])).unwrap();
            assert_eq!((command.stdout.len(), command.truncated), (OUTPUT_BYTES, truncated));
        }
        assert!(with("not base64".to_owned()).is_err());
    }
}
