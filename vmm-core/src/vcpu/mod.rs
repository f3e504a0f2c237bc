//! vCPUs: one thread each, their state, and how they are started and stopped.
//!
//! Owns the run loop and the order in which a vCPU's state is read and written. Knows no device:
//! port and memory accesses go to the buses it is given.

mod control;
pub(crate) mod hyperv;
pub(crate) mod msr;
pub(crate) mod nested;
mod pulse;
mod run;
pub(crate) mod smm;
mod state;
mod throttle;

pub use control::{PauseTimeout, VcpuControl};
pub use hyperv::host_has_hyperv;
pub use pulse::Pulse;
pub(crate) use run::spawn_pinned;
pub use run::{Buses, VcpuContext, spawn};
pub use state::{MsrIndices, VcpuState, VcpuStateError, join_tsc};
pub use throttle::Throttle;
