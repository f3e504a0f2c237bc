//! Finds edits that a confirmation would overwrite. Its files are rendered when the change starts.

use std::collections::BTreeMap;

use host_network::{Change, Host};
use proto::Reason;

use super::{inspect, trial};
use crate::failure::Failure;

/// In the trial's directory: the text of each file that the confirmation replaces or deletes.
const BEFORE: &str = "before.json";

/// `None`: the file does not exist.
type Texts = BTreeMap<String, Option<String>>;

pub(super) fn remember(host: &Host, change: &mut Change) -> Result<(), Failure> {
    let replaced = change.files.keys().filter_map(|name| name.strip_prefix("permanent"));
    let deleted = change.files.get("obsolete").into_iter().flat_map(|paths| paths.lines());
    let with_text = |path: &str| (path.to_owned(), host.files.get(path).cloned());
    let before: Texts = replaced.chain(deleted).map(with_text).collect();
    let before = serde_json::to_string(&before).map_err(Failure::internal)?;
    change.files.insert(BEFORE.to_owned(), before);
    Ok(())
}

pub(super) async fn require_none() -> Result<(), Failure> {
    let before: Texts = serde_json::from_str(&trial::read(BEFORE)).map_err(Failure::internal)?;
    let now = inspect::host().await?.files;
    match before.iter().find(|(path, text)| now.get(*path) != text.as_ref()) {
        None => Ok(()),
        Some((path, _)) => {
            let cause = format!("{path} was edited during the change, which would overwrite it");
            Err(Failure::new(Reason::FailedPrecondition, cause).with_remedy(
                "undo the edit, or run `clusterctl node network rollback` and start again",
            ))
        }
    }
}
