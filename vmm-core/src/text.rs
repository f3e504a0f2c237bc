//! Formatting for messages.

use std::fmt::Display;

/// The items with commas between them, or "none".
pub(crate) fn listed(items: &[impl Display]) -> String {
    if items.is_empty() {
        return "none".to_owned();
    }
    items.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
