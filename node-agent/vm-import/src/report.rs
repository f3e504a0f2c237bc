//! What an import does with each setting of the source.

use serde::Serialize;

use crate::text::excerpt;

/// What an import does with each setting of the source.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Report {
    /// Settings that the new VM keeps.
    pub mapped: Vec<Setting>,
    /// Settings that the new VM does not keep.
    pub ignored: Vec<Setting>,
    /// Settings that prevent the import.
    pub blocking: Vec<Setting>,
}

/// One line of a [`Report`]. Its texts are short, and have no control characters and no secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Setting {
    /// The setting's name in the source, as `--drop` and `--disk` take it.
    pub key: String,
    /// Its value in the source.
    pub value: String,
    /// What it becomes, or the consequence and the remedy.
    pub detail: String,
}

impl Setting {
    /// A line whose texts are made fit for a terminal.
    #[must_use]
    pub fn new(key: &str, value: &str, detail: &str) -> Self {
        Self { key: excerpt(key, 100), value: excerpt(value, 200), detail: excerpt(detail, 600) }
    }
}
