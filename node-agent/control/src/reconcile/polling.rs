//! Frequent blocking checks.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use tokio::task::spawn_blocking;

/// Calls `pass` again after each `pause`, until it returns false or this future is dropped. Returns the state, or `None`
/// after a panic.
///
/// All passes run on one blocking thread. A `spawn_blocking` for each would wake three threads instead of one.
pub(super) async fn repeat<S: Send + 'static>(
    mut state: S,
    pause: Duration,
    mut pass: impl FnMut(&mut S) -> bool + Send + 'static,
) -> Option<S> {
    let (_alive, dropped) = mpsc::channel::<()>();
    let passes = move || {
        while pass(&mut state) && dropped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {}
        state
    };
    spawn_blocking(passes).await.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn passes_repeat_until_one_declines() {
        let count = |passes: &mut u32| {
            *passes += 1;
            *passes < 3
        };
        assert_eq!(repeat(0, Duration::from_millis(1), count).await, Some(3));
    }

    #[tokio::test]
    async fn a_dropped_future_releases_the_state_without_waiting_for_the_pause() {
        let (state, mut passes) = tokio::sync::mpsc::unbounded_channel();
        let task = tokio::spawn(repeat(state, Duration::from_secs(100), |it| it.send(()).is_ok()));
        assert_eq!(passes.recv().await, Some(()));
        task.abort();
        let next = tokio::time::timeout(Duration::from_secs(30), passes.recv()).await;
        assert_eq!(next, Ok(None));
    }
}
