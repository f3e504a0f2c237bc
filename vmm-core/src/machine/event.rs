//! What happens to a running VM without anyone asking for it.

/// Why a VM wants to be reset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResetCause {
    /// The guest wrote to the ACPI reset register.
    AcpiReset,
    /// The guest pulsed the reset line of the keyboard controller.
    KeyboardController,
    /// The guest wrote to the chipset's reset control register (port 0xcf9).
    ResetControl,
    /// A vCPU met a triple fault: what a PC answers with a reset.
    TripleFault,
    /// The guest did not pet its watchdog in time: it hangs.
    Watchdog,
}

impl std::fmt::Display for ResetCause {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::AcpiReset => "the ACPI reset register",
            Self::KeyboardController => "the keyboard controller",
            Self::ResetControl => "the reset control register",
            Self::TripleFault => "a triple fault",
            Self::Watchdog => "the guest's watchdog",
        })
    }
}

/// An event of a machine. After each, the vCPUs do not run on until the machine is reset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MachineEvent {
    /// The guest switched itself off (ACPI S5).
    Shutdown,
    /// The guest asked for a reset; [`Machine::reset`](super::Machine::reset) does it.
    Reset(ResetCause),
    /// The VM cannot run on.
    Crashed {
        /// What happened, with the vCPU and where it was.
        reason: String,
    },
    /// The deadline of the [`WriteGate`](crate::gate::WriteGate) has passed: the VM may be running
    /// elsewhere, and this process must end.
    DeadlinePassed,
}

impl std::fmt::Display for MachineEvent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Shutdown => f.write_str("the guest powered off"),
            Self::Reset(cause) => write!(f, "reset by {cause}"),
            Self::Crashed { reason } => write!(f, "crashed: {reason}"),
            Self::DeadlinePassed => f.write_str("its deadline passed"),
        }
    }
}
