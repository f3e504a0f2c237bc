//! The text of one nftables table.

use std::collections::BTreeSet;
use std::fmt::Display;

/// Whether an interface name means only itself between quotes.
pub(crate) fn is_plain(name: &str) -> bool {
    (1..=15).contains(&name.len()) && name.chars().all(is_plain_char)
}

fn is_plain_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.')
}

/// A quoted interface name. The agent's taps and overlay bridges have plain names.
pub(crate) fn interface(name: &str) -> String {
    let plain: String = name.chars().map(|c| if is_plain_char(c) { c } else { '_' }).collect();
    format!("\"{plain}\"")
}

/// The declarations and chains of a table.
#[derive(Debug, Default)]
pub(crate) struct Table {
    counters: BTreeSet<String>,
    sets: String,
    chains: String,
}

impl Table {
    pub(crate) fn counter(&mut self, name: &str) {
        self.counters.insert(name.to_owned());
    }

    /// `head` is `set NAME` or `map NAME`, and `kind` its type and flags.
    pub(crate) fn set<T: Display>(
        &mut self,
        head: &str,
        kind: &str,
        elements: impl IntoIterator<Item = T>,
    ) {
        let elements: Vec<String> = elements.into_iter().map(|it| it.to_string()).collect();
        self.sets += &if elements.is_empty() {
            format!("{head} {{ {kind}; }}\n")
        } else {
            format!("{head} {{ {kind}; elements = {{ {} }}; }}\n", elements.join(", "))
        };
    }

    pub(crate) fn chain(&mut self, name: &str, rules: &[String]) {
        self.chains += &format!("chain {name} {{\n{}\n}}\n", rules.join("\n"));
    }

    /// Adds chains that are the same on every node.
    pub(crate) fn fixed(&mut self, chains: &str) {
        self.chains += chains;
    }

    pub(crate) fn finish(self, name: &str) -> String {
        let counters = self.counters.iter().map(|name| crate::counters::declaration(name, 0, 0));
        let counters: String = counters.collect();
        format!("table {name} {{\n{counters}{}{}}}\n", self.sets, self.chains)
    }
}
