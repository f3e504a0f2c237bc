//! Converts between the rules in documents and those in the API.

use std::fmt::Display;
use std::str::FromStr;

use proto::documents::{FirewallAction, FirewallDirection, FirewallProtocol, FirewallRule};
use proto::{Name, v1};

use super::{excerpt, invalid};
use crate::failure::Failure;

/// `None` for an empty text.
fn word<T>(
    (noun, text): (&str, &str),
    read: fn(&str) -> Option<T>,
    words: &[&str],
) -> Result<Option<T>, Failure> {
    if text.is_empty() {
        return Ok(None);
    }
    read(&text.to_ascii_lowercase()).map(Some).ok_or_else(|| {
        invalid(format!("`{}` is not {noun}", excerpt(text)))
            .with_remedy(format!("use one of {}", words.join(", ")))
    })
}

pub(super) fn action(text: &str) -> Result<Option<FirewallAction>, Failure> {
    word(("an action", text), FirewallAction::from_word, FirewallAction::WORDS)
}

pub(super) fn direction(text: &str) -> Result<Option<FirewallDirection>, Failure> {
    word(("a direction", text), FirewallDirection::from_word, FirewallDirection::WORDS)
}

pub(super) fn protocol(text: &str) -> Result<Option<FirewallProtocol>, Failure> {
    word(("a protocol", text), FirewallProtocol::from_word, FirewallProtocol::WORDS)
}

pub(super) fn list<T>(texts: &[String]) -> Result<Vec<T>, Failure>
where
    T: FromStr,
    T::Err: Display,
{
    texts.iter().map(|text| text.parse::<T>().map_err(invalid)).collect()
}

pub(super) fn texts<T: ToString>(values: &[T]) -> Vec<String> {
    values.iter().map(ToString::to_string).collect()
}

fn name(text: &str) -> Result<Option<Name>, Failure> {
    (!text.is_empty()).then(|| text.parse::<Name>().map_err(invalid)).transpose()
}

pub(super) fn parse_rule(rule: &v1::FirewallRule) -> Result<FirewallRule, Failure> {
    Ok(FirewallRule {
        direction: direction(&rule.direction)?,
        action: action(&rule.action)?,
        group: name(&rule.group)?,
        protocol: protocol(&rule.protocol)?,
        ports: list(&rule.ports)?,
        source_ports: list(&rule.source_ports)?,
        source: list(&rule.source)?,
        destination: list(&rule.destination)?,
        tags: rule.tags.clone(),
        network: name(&rule.network)?,
        disabled: rule.disabled,
        comment: rule.comment.clone(),
    })
}

pub(super) fn action_word(action: Option<FirewallAction>) -> String {
    action.map_or("", FirewallAction::word).to_owned()
}

pub(super) fn rule_message(rule: &FirewallRule) -> v1::FirewallRule {
    v1::FirewallRule {
        direction: rule.action.map_or("", |_| rule.applies_to().word()).to_owned(),
        action: action_word(rule.action),
        group: rule.group.as_ref().map(Name::to_string).unwrap_or_default(),
        protocol: rule.protocol.map_or("", FirewallProtocol::word).to_owned(),
        ports: texts(&rule.ports),
        source_ports: texts(&rule.source_ports),
        source: texts(&rule.source),
        destination: texts(&rule.destination),
        tags: rule.tags.clone(),
        network: rule.network.as_ref().map(Name::to_string).unwrap_or_default(),
        disabled: rule.disabled,
        comment: rule.comment.clone(),
    }
}
