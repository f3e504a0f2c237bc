//! The tables of `clusterctl firewall`.

use proto::v1;

use crate::failure::printable;
use crate::output::{self, or_dash};

/// How many addresses of a set a table shows.
const SHOWN_ADDRESSES: usize = 8;

pub(super) fn rules(view: &v1::FirewallView) -> String {
    let mut parts: Vec<String> = view.lists.iter().map(list).collect();
    if !view.sets.is_empty() {
        parts.push(output::columns(["SET", "ADDRESSES", "COMMENT"], view.sets.iter().map(set)));
    }
    with_notes(parts, view.pending.as_ref(), &view.warnings)
}

fn list(list: &v1::FirewallRuleList) -> String {
    let heading = output::fields([
        ("scope", list.scope.clone()),
        ("default in", list.default_in.clone()),
        ("default out", list.default_out.clone()),
    ]);
    if list.rules.is_empty() {
        return format!("{heading}\nno rules");
    }
    let headings = [
        "#",
        "DIRECTION",
        "ACTION",
        "PROTOCOL",
        "PORTS",
        "SOURCE",
        "DESTINATION",
        "ONLY FOR",
        "PACKETS",
        "BYTES",
        "COMMENT",
    ];
    format!("{heading}\n{}", output::columns(headings, list.rules.iter().map(rule)))
}

fn rule(counted: &v1::CountedFirewallRule) -> [String; 11] {
    let rule = counted.rule.clone().unwrap_or_default();
    let (direction, mut action) = match (rule.group.as_str(), rule.direction.as_str()) {
        ("", "") => ("in", rule.action.clone()),
        ("", direction) => (direction, rule.action.clone()),
        (group, _) => ("-", format!("group {group}")),
    };
    if rule.disabled {
        action.push_str(" (disabled)");
    }
    let mut ports = or_dash(&rule.ports.join(","));
    if !rule.source_ports.is_empty() {
        ports = format!("{ports} from {}", rule.source_ports.join(","));
    }
    let mut only: Vec<String> = rule.tags.iter().map(|tag| format!("tag:{tag}")).collect();
    if !rule.network.is_empty() {
        only.push(format!("network:{}", rule.network));
    }
    [
        counted.position.to_string(),
        direction.to_owned(),
        action,
        or_dash(&rule.protocol),
        ports,
        or_dash(&rule.source.join(",")),
        or_dash(&rule.destination.join(",")),
        or_dash(&only.join(",")),
        counted.packets.to_string(),
        output::size(counted.bytes),
        comment(&rule.comment),
    ]
}

fn set(set: &v1::FirewallSet) -> [String; 3] {
    let (shown, more) = set.addresses.split_at(set.addresses.len().min(SHOWN_ADDRESSES));
    let mut addresses = or_dash(&shown.join(","));
    if !more.is_empty() {
        addresses = format!("{addresses} and {} more", more.len());
    }
    [set.name.clone(), addresses, comment(&set.comment)]
}

/// On one line, so that a comment cannot look like another rule.
fn comment(text: &str) -> String {
    or_dash(&printable(text).replace(['\n', '\t'], " "))
}

pub(super) fn change(what: &str, change: &v1::FirewallChange) -> String {
    let done = match change.position {
        0 => format!("done: {what}"),
        position => format!("done: {what}, at position {position}"),
    };
    with_notes(vec![done], change.pending.as_ref(), &[])
}

pub(super) fn explanation(answer: &v1::FirewallExplanation) -> String {
    let verdict = if answer.accepted { "accepted" } else { "blocked" };
    let mut lines = vec![format!("{verdict}: {} to {}", answer.source, answer.destination)];
    lines.extend(answer.decisions.iter().map(|it| format!("  {}", comment(&it.text))));
    lines.join("\n")
}

pub(super) fn status(status: &v1::FirewallStatus) -> String {
    let rows = status
        .nodes
        .iter()
        .map(|it| [it.node.clone(), it.state.clone(), or_dash(&printable(&it.problem))]);
    let table = output::columns(["NODE", "STATE", "PROBLEM"], rows);
    with_notes(vec![table], status.pending.as_ref(), &status.warnings)
}

fn with_notes(
    mut parts: Vec<String>,
    pending: Option<&v1::FirewallPending>,
    warnings: &[String],
) -> String {
    parts.extend(warnings.iter().map(|warning| format!("warning: {}", printable(warning))));
    parts.extend(pending.map(|pending| {
        format!(
            "The node rules are rolled back in {} s unless you confirm them.\nCheck that you can \
             still open a new connection to the nodes, then run `clusterctl firewall confirm`.",
            pending.seconds_left
        )
    }));
    parts.join("\n\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_is_one_line_with_its_counters() {
        let rule = v1::FirewallRule {
            action: "accept".to_owned(),
            protocol: "tcp".to_owned(),
            ports: vec!["22".to_owned(), "80-90".to_owned()],
            tags: vec!["web".to_owned()],
            comment: "a\nb\x1b[2J".to_owned(),
            ..v1::FirewallRule::default()
        };
        let counted =
            v1::CountedFirewallRule { position: 2, rule: Some(rule), packets: 7, bytes: 2048 };
        assert_eq!(
            super::rule(&counted).join("|"),
            "2|in|accept|tcp|22,80-90|-|-|tag:web|7|2 KiB|a b\\u{1b}[2J"
        );
    }

    #[test]
    fn a_change_of_node_rules_asks_for_confirmation() {
        let mut made = v1::FirewallChange::default();
        assert_eq!(change("it", &made), "done: it");
        made.pending = Some(v1::FirewallPending { seconds_left: 60, ..Default::default() });
        let shown = change("it", &made);
        assert!(shown.contains("in 60 s") && shown.contains("firewall confirm"), "{shown}");
    }
}
