//! The gRPC services for other members (`Raft`) and for joining nodes (`Enrolment`).

mod enrolment;
mod raft;

pub use enrolment::EnrolmentService;
pub use raft::RaftService;
