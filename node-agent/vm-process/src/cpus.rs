//! vCPUs that the VM is given, or loses, while it runs.

use std::time::Instant;

use tonic::Status;
use vmm_core::machine::Answer;

use super::control::{Control, internal};
use super::devices::{LET_GO_LIMIT, LOOK_AGAIN};

impl Control {
    /// Comes to so many vCPUs. If these are fewer it waits until the guest has let go of the others; one that does not
    /// keeps all of them.
    pub(super) fn set_cpus(&self, cpus: u32) -> Result<(), Status> {
        let wanted = u8::try_from(cpus).ok().filter(|wanted| *wanted > 0);
        let wanted = wanted.ok_or_else(|| Status::invalid_argument("too many vCPUs"))?;
        // Where it waits for memory a vCPU does not stand still, as it has to for a moment.
        self.must_have_its_memory()?;
        let before = {
            let state = self.state();
            state.must_take_devices()?;
            let before = self.machine.vcpus().present();
            if wanted >= before {
                self.machine.plug_vcpus(wanted).map_err(|error| internal(&error))?;
            } else if state.paused {
                return Err(Status::failed_precondition("the VM is paused: resume it first"));
            } else {
                self.must_have_space()?;
            }
            before
        };
        if wanted >= before {
            self.guest_agent.use_cpus(before.into()..cpus.into());
            return Ok(());
        }
        let taken_out = self.take_cpus_out(wanted);
        if taken_out.is_err() {
            self.machine.give_vcpus_back();
        }
        taken_out
    }

    fn take_cpus_out(&self, keep: u8) -> Result<(), Status> {
        if !self.machine.ask_for_vcpus(keep) {
            return Err(Status::failed_precondition(
                "the guest does not handle vCPU hot-unplug requests (yet): try again once it has \
                 booted, or stop the VM",
            ));
        }
        let begin = Instant::now();
        loop {
            match self.machine.vcpus_answer(keep) {
                Answer::LetGo => break,
                Answer::Refused => {
                    return Err(Status::failed_precondition(
                        "the guest refused to release a vCPU: see its kernel log, or stop the VM \
                         first",
                    ));
                }
                Answer::Waits if begin.elapsed() >= LET_GO_LIMIT => {
                    return Err(Status::failed_precondition(format!(
                        "the guest did not release the vCPUs within {} s: try again, or stop the \
                         VM first",
                        LET_GO_LIMIT.as_secs()
                    )));
                }
                Answer::Waits => std::thread::sleep(LOOK_AGAIN),
            }
        }
        // Something else may have begun meanwhile, which counts on them: the guest anew, for one.
        let state = self.state();
        state.must_take_devices()?;
        if self.machine.vcpus_answer(keep) != Answer::LetGo {
            return Err(Status::failed_precondition(
                "the guest restarted during the change: try again",
            ));
        }
        self.machine.take_vcpus_out(keep).map_err(|error| internal(&error))
    }
}
