//! The usage of pools, for callers that ask several times a second.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::PoolUsage;
use crate::block::Context;

const VALID_FOR: Duration = Duration::from_secs(2);

/// When each dataset's last measurement began, and the last result.
static MEASURED: Mutex<BTreeMap<String, (Instant, Option<PoolUsage>)>> =
    Mutex::new(BTreeMap::new());

/// `None`: no measurement has succeeded yet. May block.
pub(crate) fn recent_usage(context: &Context) -> Option<PoolUsage> {
    cached(context.spec.dataset.as_deref()?, Instant::now(), || {
        let driver = context.driver();
        // `zfs` can hang on a suspended zpool.
        driver.probe().and_then(|()| driver.usage()).ok()
    })
}

/// While one caller measures, the others get the previous result.
fn cached(
    dataset: &str,
    now: Instant,
    measure: impl FnOnce() -> Option<PoolUsage>,
) -> Option<PoolUsage> {
    let measured = || MEASURED.lock().unwrap_or_else(PoisonError::into_inner);
    let last = measured().get(dataset).copied();
    let previous = last.and_then(|(_, usage)| usage);
    if last.is_some_and(|(at, _)| now.saturating_duration_since(at) < VALID_FOR) {
        return previous;
    }
    measured().insert(dataset.to_owned(), (now, previous));
    let usage = measure().or(previous);
    measured().insert(dataset.to_owned(), (now, usage));
    usage
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_measurement_is_reused_and_outlasts_a_failed_one() {
        let start = Instant::now();
        let free = |seconds: u64, answer: Option<u64>| {
            let usage = answer.map(|free_bytes| PoolUsage { capacity_bytes: 9, free_bytes });
            let now = start + Duration::from_secs(seconds);
            cached("test/recent", now, || usage).map(|usage| usage.free_bytes)
        };
        let seen = [free(0, Some(5)), free(1, Some(4)), free(2, Some(3)), free(4, None)];
        assert_eq!(seen, [Some(5), Some(5), Some(3), Some(3)]);
    }
}
