//! Kept for callers written against release 0.1.0, in which a test run left suites out when time was short.

/// Always `false`: the clock has no say in which tests run.
///
/// # Errors
/// None.
#[deprecated(note = "suites are never skipped for lack of time; remove the call")]
pub fn is_too_late() -> anyhow::Result<bool> {
    Ok(false)
}
