//! Operations on storage pools that involve more than an edit of `storage.toml`.

mod create;
mod fields;
mod hosts;
mod make_thin;
mod prepare;

pub(crate) use create::check_new;
pub use create::create;
pub use fields::message;
pub(crate) use hosts::await_copies;
pub use hosts::other_host;
pub use make_thin::make_thin;
pub(super) use prepare::{check_empty, check_path, check_secret, prepare, prepare_share};
