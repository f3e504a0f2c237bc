//! Stands in for the agent's error.

#[derive(Debug)]
pub(crate) struct Failure;

#[allow(dead_code)]
impl Failure {
    pub(crate) fn new(_: proto::Reason, _: impl Into<String>) -> Self {
        Self
    }

    pub(crate) fn with_remedy(self, _: impl Into<String>) -> Self {
        self
    }

    pub(crate) fn with_remedy_after(self, _: &str, _: impl Into<String>) -> Self {
        self
    }
}
