//! The VMs that HA is acting on, or that wait.

use crate::v1::{HaPending, HaStatus};

impl HaStatus {
    /// The pending VMs. Release 0.1.0 sends and forwards only the lines of `report`; an entry made
    /// from such a line has the whole text in `why`.
    #[must_use]
    pub fn pending_vms(&self) -> Vec<HaPending> {
        // Without a quorum, `report` says why there is none.
        if !self.pending.is_empty() || !self.quorum {
            return self.pending.clone();
        }
        let entry = |line: &String| {
            let (vm, why) = line.split_once(": ")?;
            Some(HaPending { vm: vm.to_owned(), why: why.to_owned(), excluded: Vec::new() })
        };
        self.report.iter().filter_map(entry).collect()
    }
}

impl HaPending {
    /// `why`, followed by the reason of each excluded node.
    #[must_use]
    pub fn explanation(&self) -> String {
        let excluded = self.excluded.iter().map(|it| format!("not {}: {}", it.node, it.why));
        std::iter::once(self.why.clone()).chain(excluded).collect::<Vec<_>>().join("; ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::HaExcludedNode;

    #[test]
    fn the_lines_are_used_only_without_the_structured_list() {
        let report = vec!["web: waits; not n2: full".to_owned()];
        let old = HaStatus { quorum: true, report, ..HaStatus::default() };
        let excluded = vec![HaExcludedNode { node: "n2".into(), why: "full".into() }];
        let pending = vec![HaPending { vm: "web".into(), why: "waits".into(), excluded }];
        let new = HaStatus { pending: pending.clone(), ..old.clone() };
        assert_eq!(new.pending_vms(), pending);
        let parsed = old.pending_vms();
        assert_eq!((parsed.len(), parsed[0].vm.as_str()), (1, "web"));
        assert_eq!(parsed[0].explanation(), pending[0].explanation());
        assert!(HaStatus { quorum: false, ..old }.pending_vms().is_empty());
    }
}
