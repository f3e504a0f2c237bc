//! Retries of compare-and-swap transactions.

/// The default number of attempts of [`retry_cas!`](crate::retry_cas).
pub const CAS_ATTEMPTS: usize = 8;

/// Repeats a compare-and-swap that conflicts with other writers.
///
/// `retry_cas!(error, { attempt })` runs the block up to [`CAS_ATTEMPTS`] times, then evaluates to
/// `Err(error)`. `retry_cas!(attempts, error, { attempt })` sets another limit.
///
/// Each attempt reads what it compares, and commits. It leaves the enclosing function with `return`
/// or `?`; reaching its end, or `continue`, means a conflict. There is no pause between attempts,
/// because a conflict shows that the other writer has already committed.
///
/// This is a macro so that it serves both blocking and async callers, and because the future of an
/// async closure cannot be required to be `Send`.
#[macro_export]
macro_rules! retry_cas {
    ($error:expr, $attempt:block $(,)?) => {{
        for _ in 0..$crate::CAS_ATTEMPTS $attempt
        ::core::result::Result::Err($error)
    }};
    ($attempts:expr, $error:expr, $attempt:block $(,)?) => {{
        for _ in 0..$attempts $attempt
        ::core::result::Result::Err($error)
    }};
}

#[cfg(test)]
mod tests {
    use super::CAS_ATTEMPTS;

    fn commit_after(conflicts: usize) -> Result<usize, usize> {
        let mut attempts = 0;
        retry_cas!(attempts, {
            attempts += 1;
            if attempts > conflicts {
                return Ok(attempts);
            }
        })
    }

    #[test]
    fn conflicts_are_retried_up_to_the_limit() {
        assert_eq!(commit_after(0), Ok(1));
        assert_eq!(commit_after(CAS_ATTEMPTS - 1), Ok(CAS_ATTEMPTS));
        assert_eq!(commit_after(CAS_ATTEMPTS), Err(CAS_ATTEMPTS));
    }
}
