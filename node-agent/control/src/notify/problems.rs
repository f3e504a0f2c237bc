//! Which problems of the cluster are new, and which are over.

use std::collections::BTreeMap;

use super::message::line;

/// Bounds the record of what was reported.
const PROBLEMS_MAX: usize = 100;
const TEXT_MAX: usize = 500;

/// Problems by their text without its figures: "hung for 7 s" and "hung for 12 s" are one problem.
pub(super) type Problems = BTreeMap<String, String>;

pub(super) fn problems(lines: &[String]) -> Problems {
    let is_figure = |word: &str| {
        let word = word.trim_matches(|letter: char| letter.is_ascii_punctuation());
        word.chars().all(|letter| letter.is_ascii_digit() || letter == '.')
    };
    let entry = |text: &String| {
        let text = line(text, TEXT_MAX);
        (text.split(' ').filter(|word| !is_figure(word)).collect::<Vec<_>>().join(" "), text)
    };
    lines.iter().take(PROBLEMS_MAX).map(entry).collect()
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Change {
    pub(super) new: Vec<String>,
    pub(super) over: Vec<String>,
    /// Reported before, and not over.
    pub(super) remaining: Vec<String>,
}

/// A problem begins or ends only if two checks in a row agree, so a short one is not reported.
pub(super) fn change(reported: &Problems, before: &Problems, now: &Problems) -> Change {
    let mut change = Change::default();
    for (key, text) in now {
        if before.contains_key(key) && !reported.contains_key(key) {
            change.new.push(text.clone());
        }
    }
    for (key, text) in reported {
        let lasts = now.contains_key(key) || before.contains_key(key);
        let list = if lasts { &mut change.remaining } else { &mut change.over };
        list.push(text.clone());
    }
    change
}

impl Change {
    pub(super) fn is_empty(&self) -> bool {
        self.new.is_empty() && self.over.is_empty()
    }

    /// The message's severity, title and details.
    pub(super) fn words(&self) -> (&'static str, &'static str, Vec<String>) {
        let mut details = Vec::new();
        for (label, list) in
            [("New", &self.new), ("Resolved", &self.over), ("Still", &self.remaining)]
        {
            details.extend(list.iter().map(|text| format!("{label}: {text}")));
        }
        match (self.new.is_empty(), self.remaining.is_empty()) {
            (false, _) => ("warning", "The cluster is degraded", details),
            (true, false) => ("info", "The cluster has partly recovered", details),
            (true, true) => ("info", "The cluster has recovered", details),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn details(reported: &[&str], before: &[&str], now: &[&str]) -> Vec<String> {
        let set =
            |lines: &[&str]| problems(&lines.iter().map(|&it| it.into()).collect::<Vec<String>>());
        let change = change(&set(reported), &set(before), &set(now));
        if change.is_empty() { Vec::new() } else { change.words().2 }
    }

    #[test]
    fn a_problem_begins_and_ends_with_the_second_check() {
        let down = ["n2 is fenced"];
        assert!(details(&[], &[], &down).is_empty());
        assert_eq!(details(&[], &down, &down), ["New: n2 is fenced"]);
        assert!(details(&down, &down, &[]).is_empty());
        assert_eq!(details(&down, &[], &[]), ["Resolved: n2 is fenced"]);
    }

    #[test]
    fn a_changed_figure_is_no_new_problem_but_another_node_is() {
        let (reported, now) = (["n1 is at 91 °C (limit 90)"], ["n1 is at 95 °C (limit 90)"]);
        assert!(details(&reported, &now, &now).is_empty());
        let both = ["n1 is fenced", "n2 is fenced"];
        assert_eq!(details(&both[..1], &both, &both), ["New: n2 is fenced", "Still: n1 is fenced"]);
    }
}
