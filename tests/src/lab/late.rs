//! Whether there is time for one more lab: a run of all tests has to end in time also where nodes are emulated on a slow
//! machine.

use std::time::Duration;

use super::passed::is_another_try;
use super::scenario::{CHOICE_VARIABLE, since_1970, until};
use crate::skip;

/// Until so long after the moment from which labs play one scenario each, a lab is still begun.
const GRACE: Duration = Duration::from_secs(150);

/// Whether the calling test is to leave it at that; it is recorded as skipped then. Never where scenarios were chosen,
/// nor after it has failed.
///
/// # Errors
/// If `HOLDFAST_SCENARIOS_UNTIL` is no number.
pub fn is_too_late() -> anyhow::Result<bool> {
    let is_chosen = std::env::var(CHOICE_VARIABLE).is_ok_and(|choice| !choice.is_empty());
    let is_late = !is_chosen
        && !is_another_try()
        && until()?.is_some_and(|until| since_1970() >= until + GRACE);
    if is_late {
        skip::this_test("no time is left for another lab");
    }
    Ok(is_late)
}
