//! `clusterctl ha rules`: the document `ha/rules.toml`, one rule at a time.

use std::collections::BTreeMap;

use clap::{Subcommand, ValueEnum};
use proto::document::parse;
use proto::documents::{RuleKind, RuleSpec, RulesDocument};
use proto::{Name, keys};
use toml_edit::{Array, DocumentMut, InlineTable, Item, Table, value};

use crate::connect::Session;
use crate::failure::{Exit, Failure};
use crate::files::{Change, Committed, Files, Read};
use crate::{output, refusal};

/// Others may change the document meanwhile: the rule is then put into what they made of it.
const TRIES: u32 = 5;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List placement rules
    #[command(visible_alias = "ls", after_help = "Examples:\n  clusterctl ha rules list")]
    List,
    /// Create or replace a placement rule
    #[command(
        after_help = "Examples:\n  clusterctl ha rules set databases --kind anti-affinity --vms db1,db2 --strict\n  \
        clusterctl ha rules set licence --kind node-affinity --vms erp --nodes node1=2,node2"
    )]
    Set {
        /// Name of the rule
        name: String,
        /// Type of the rule
        #[arg(long)]
        kind: KindWord,
        /// VMs that the rule applies to, comma-separated
        #[arg(long, value_delimiter = ',', required = true)]
        vms: Vec<String>,
        /// Nodes of a node-affinity rule, comma-separated, each with an optional weight [default
        /// weight: 1]
        #[arg(long, value_delimiter = ',', value_name = "NODE[=WEIGHT]")]
        nodes: Vec<String>,
        /// Leave a VM stopped rather than violate the rule
        #[arg(long)]
        strict: bool,
    },
    /// Delete a placement rule
    #[command(
        visible_alias = "rm",
        after_help = "Examples:\n  clusterctl ha rules delete databases"
    )]
    Delete {
        /// Name of the rule
        name: String,
    },
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum KindWord {
    /// Run the VMs on the given nodes
    NodeAffinity,
    /// Run the VMs on the same node
    Affinity,
    /// Run each VM on a different node
    AntiAffinity,
}

impl KindWord {
    fn word(self) -> &'static str {
        match self {
            Self::NodeAffinity => RuleKind::NodeAffinity.word(),
            Self::Affinity => RuleKind::Affinity.word(),
            Self::AntiAffinity => RuleKind::AntiAffinity.word(),
        }
    }
}

pub(crate) async fn run(session: &Session, command: Command) -> Result<(), Failure> {
    match command {
        Command::List => list(session).await,
        Command::Set { name, kind, vms, nodes, strict } => {
            let rule = table_of(kind, &vms, &nodes, strict)?;
            let what = format!("set rule {name}");
            change(session, &what, |rules| {
                rules.insert(&name, Item::Table(rule.clone()));
                Ok(())
            })
            .await
        }
        Command::Delete { name } => {
            let what = format!("delete rule {name}");
            change(session, &what, |rules| match rules.remove(&name) {
                Some(_) => Ok(()),
                None => Err(Failure::new(Exit::NotFound, format!("there is no rule {name}"))
                    .remedy("see `clusterctl ha rules list`")),
            })
            .await
        }
    }
}

async fn list(session: &Session) -> Result<(), Failure> {
    let (file, _) = Files::new(session).get(keys::RULES_DOCUMENT, Read::Linearizable).await?;
    let text = file.map(|file| String::from_utf8_lossy(&file.content).into_owned());
    let document: RulesDocument = parse(&text.unwrap_or_default()).map_err(|error| {
        Failure::new(Exit::Failed, format!("{} cannot be read", keys::RULES_DOCUMENT))
            .why(error.to_string())
    })?;
    output::print(session.global.output, &document.rules, table)
}

fn table(rules: &BTreeMap<Name, RuleSpec>) -> String {
    let rows = rules.iter().map(|(name, rule)| {
        let vms: Vec<&str> = rule.vms.iter().map(Name::as_str).collect();
        let nodes = rule.nodes.iter().map(|(node, weight)| format!("{node}={weight}"));
        let nodes: Vec<String> = nodes.collect();
        [
            name.to_string(),
            rule.kind.word().to_owned(),
            output::yes(rule.strict),
            vms.join(", "),
            output::or_dash(&nodes.join(", ")),
        ]
    });
    output::columns(["RULE", "KIND", "STRICT", "VMS", "NODES"], rows)
}

fn table_of(
    kind: KindWord,
    vms: &[String],
    nodes: &[String],
    strict: bool,
) -> Result<Table, Failure> {
    let mut rule = Table::new();
    rule.insert("kind", value(kind.word()));
    rule.insert("vms", value(vms.iter().map(String::as_str).collect::<Array>()));
    if !nodes.is_empty() {
        let mut weights = InlineTable::new();
        for node in nodes {
            let (node, weight) = node.split_once('=').unwrap_or((node, "1"));
            let weight: i64 = weight.parse().map_err(|_| {
                Failure::new(Exit::Usage, format!("invalid weight `{weight}`: expected 0 to 1000"))
            })?;
            weights.insert(node, weight.into());
        }
        rule.insert("nodes", value(weights));
    }
    if strict {
        rule.insert("strict", value(true));
    }
    Ok(rule)
}

/// Changes the document's rules, with everything else in it as people wrote it.
async fn change(
    session: &Session,
    what: &str,
    edit: impl Fn(&mut Table) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let key = keys::RULES_DOCUMENT;
    let mut files = Files::new(session);
    let mut last = None;
    for _ in 0..TRIES {
        let before = files.get(key, Read::Linearizable).await?.0;
        let content = before.as_ref().map(|file| file.content.as_slice()).unwrap_or_default();
        let unreadable = |why: String| {
            Failure::new(Exit::Failed, format!("cannot {what}"))
                .why(why)
                .remedy(format!("correct it with `clusterctl config edit {key}`"))
        };
        let text = String::from_utf8_lossy(content);
        let mut document: DocumentMut =
            text.parse().map_err(|error: toml_edit::TomlError| unreadable(error.to_string()))?;
        let rules = document.entry("rules").or_insert_with(|| {
            let mut table = Table::new();
            table.set_implicit(true);
            Item::Table(table)
        });
        let rules = rules.as_table_mut();
        edit(rules.ok_or_else(|| unreadable(format!("`rules` in {key} is not a table")))?)?;
        let text = document.to_string();
        let expected = before.as_ref().map_or(0, |file| file.revision);
        let content = Some(text.clone().into_bytes());
        let change = Change { key: key.to_owned(), expected, content };
        match files.commit(what, vec![change], false).await? {
            Committed::Done(_) => return list(session).await,
            Committed::Refused(refusals) => {
                let file_of = |_: &str| (key.to_owned(), Some(text.as_str()));
                let failure = refusal::failure(what, &refusals, file_of);
                if !refusal::is_conflict(&refusals) {
                    return Err(failure);
                }
                last = Some(failure);
            }
        }
    }
    Err(last.unwrap_or_else(|| Failure::new(Exit::Refused, format!("cannot {what}"))))
}
