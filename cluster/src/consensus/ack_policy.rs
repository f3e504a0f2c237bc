//! Which requests of an append stream are answered where all is well. Most of those without entries
//! only say how far the log is committed: an answer would tell the leader nothing, and cost both
//! sides as much as one to entries. The first request of a stream is answered whatever is in it, as
//! openraft holds back what follows a failure until something was. What is not well always is.

/// Counted along a stream, on both sides.
#[derive(Debug, Default)]
pub(crate) struct Owed {
    begun: bool,
}

impl Owed {
    /// Whether the next request is answered.
    pub(crate) fn next(&mut self, has_entries: bool) -> bool {
        let is_first = !std::mem::replace(&mut self.begun, true);
        is_first || has_entries
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_request_and_entries_are_answered() {
        let of = |requests: &[bool]| {
            let mut owed = Owed::default();
            requests.iter().map(|has_entries| owed.next(*has_entries)).collect::<Vec<bool>>()
        };
        assert_eq!(of(&[false, false, true, false]), [true, false, true, false]);
        assert_eq!(of(&[true, false, false, true]), [true, false, false, true]);
    }
}
