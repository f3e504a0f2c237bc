//! The kernel's part of redundant cluster links: probe sockets and host routes.

pub mod routes;
pub mod socket;
