//! Validates a changed VM, and writes it into the text of its document.

use http::StatusCode;
use proto::VmSpec;
use proto::documents::rewrite_vm;

use crate::proxmox::wire::{Error, Result};

/// `text` is the document of `before`. Only the keys that differ in `after` are touched.
pub(in crate::proxmox) fn rewrite(text: &str, before: &VmSpec, after: &VmSpec) -> Result<String> {
    let invalid = |problem: String| Error::new(StatusCode::BAD_REQUEST, problem);
    after.clone().validate().map_err(|error| invalid(error.to_string()))?;
    rewrite_vm(text, before, after).map_err(|error| invalid(error.to_string()))
}
