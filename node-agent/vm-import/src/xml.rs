//! Reads XML by local names, because exporters disagree about namespaces.

use roxmltree::{Document, Node, ParsingOptions};

use crate::Error;

const NODES_MAX: u32 = 100_000;

/// Parses a document. A DTD, and with it every external entity, is refused.
pub(crate) fn parse(text: &str) -> Result<Document<'_>, Error> {
    let options = ParsingOptions { nodes_limit: NODES_MAX, ..ParsingOptions::default() };
    Document::parse_with_options(text, options)
        .map_err(|error| Error::invalid(format!("the XML is not valid: {error}")))
}

pub(crate) fn name<'input>(node: Node<'_, 'input>) -> &'input str {
    node.tag_name().name()
}

pub(crate) fn elements<'a, 'input>(node: Node<'a, 'input>) -> Vec<Node<'a, 'input>> {
    node.children().filter(Node::is_element).collect()
}

pub(crate) fn children<'a, 'input>(node: Node<'a, 'input>, tag: &str) -> Vec<Node<'a, 'input>> {
    node.children().filter(|child| name(*child) == tag).collect()
}

pub(crate) fn child<'a, 'input>(node: Node<'a, 'input>, tag: &str) -> Option<Node<'a, 'input>> {
    node.children().find(|child| name(*child) == tag)
}

/// All elements with this name, at any depth.
pub(crate) fn below<'a, 'input>(node: Node<'a, 'input>, tag: &str) -> Vec<Node<'a, 'input>> {
    node.descendants().filter(|inner| name(*inner) == tag).collect()
}

/// An attribute's value, or "" without it.
pub(crate) fn attribute<'a>(node: Node<'a, '_>, key: &str) -> &'a str {
    node.attributes().find(|found| found.name() == key).map_or("", |found| found.value())
}

/// The trimmed text of an element.
pub(crate) fn content<'a>(node: Node<'a, '_>) -> &'a str {
    node.children()
        .filter(Node::is_text)
        .filter_map(|text| text.text())
        .map(str::trim)
        .find(|text| !text.is_empty())
        .unwrap_or("")
}

/// The trimmed text of a child, or "" without it.
pub(crate) fn child_text<'a>(node: Node<'a, '_>, tag: &str) -> &'a str {
    child(node, tag).map_or("", content)
}

/// An attribute of a child, or "" without it.
pub(crate) fn child_attribute<'a>(node: Node<'a, '_>, tag: &str, key: &str) -> &'a str {
    child(node, tag).map_or("", |found| attribute(found, key))
}

/// An element's text, attributes and children's names, for the report.
pub(crate) fn summary(node: Node<'_, '_>) -> String {
    let attributes = node.attributes().filter(|found| !found.name().contains("passw"));
    let mut parts = vec![content(node).to_owned()];
    parts.extend(attributes.map(|found| format!("{}={}", found.name(), found.value())));
    parts.extend(elements(node).into_iter().map(|inner| format!("<{}>", name(inner))));
    parts.join(" ").trim().to_owned()
}
