//! One table of a document that holds several (`storage.toml`, `networks.toml`): added or removed
//! with everything else in the document kept as people wrote it.

use cluster::{Consistency, FileChange};
use proto::{Name, Reason, Revision, keys};
use toml_edit::{DocumentMut, Item, Table, TableLike, value};

use super::{Documents, Rejection, Wanted, apply};
use crate::access::Caller;
use crate::failure::Failure;

/// Where an entry is.
#[derive(Debug, Clone, Copy)]
pub struct Entry<'a> {
    /// The document's path.
    pub document: &'a str,
    /// The table of tables.
    pub section: &'a str,
    /// What one entry is called in front of people.
    pub noun: &'a str,
    /// The entry's name.
    pub name: &'a Name,
}

/// Changes the keys of an entry.
pub(super) type Edit<'a> = &'a (dyn Fn(&mut dyn TableLike) -> Result<(), Failure> + Sync);

/// What becomes of an entry.
pub(super) enum Change<'a> {
    Add(&'a [(&'a str, &'a str)]),
    /// Adds an entry whose values are not all texts.
    Insert(Table),
    Edit(Edit<'a>),
    Remove,
}

impl Entry<'_> {
    /// Adds or removes the entry, and retries if the document changes meanwhile.
    pub(super) async fn change(
        self,
        documents: &Documents,
        caller: &Caller,
        change: &Change<'_>,
        wanted: &Wanted,
    ) -> Result<(), Failure> {
        cluster::retry_cas!(Failure::contended(self.document), {
            let present = documents.store.text(self.document, Consistency::Linearizable).await?;
            let (text, revision) =
                present.map_or((String::new(), Revision(0)), |file| (file.value, file.revision));
            let text = self.edit(&text, change)?;
            let file = FileChange::write(self.document, text).if_revision(revision);
            match apply(documents, caller, &[file], wanted).await? {
                Ok(_) => return Ok(()),
                Err(refusals) if refusals.iter().any(|refusal| refusal.present.is_some()) => {}
                Err(mut refusals) => {
                    // The position is in a text that the caller neither wrote nor can see.
                    for refusal in &mut refusals {
                        if refusal.path == keys::NETWORKS_DOCUMENT {
                            refusal.fault.at = None;
                        }
                    }
                    let first = refusals.first().map(Rejection::failure);
                    return Err(first.unwrap_or_else(|| Failure::new(Reason::Internal, "refused")));
                }
            }
        })
    }

    /// The document's text with the entry added or removed.
    pub(super) fn edit(self, text: &str, change: &Change<'_>) -> Result<String, Failure> {
        let Self { document: path, section, noun, name } = self;
        let unreadable = |cause: String| Failure::new(Reason::UnreadableDocument, cause);
        let mut document: DocumentMut = text.parse().map_err(|error: toml_edit::TomlError| {
            unreadable(format!("{path} cannot be read: {}", error.message()))
        })?;
        let entries = document.entry(section).or_insert_with(|| {
            let mut table = Table::new();
            table.set_implicit(true);
            Item::Table(table)
        });
        let entries = entries
            .as_table_like_mut()
            .ok_or_else(|| unreadable(format!("`{section}` in {path} is not a table")))?;
        match change {
            Change::Add(_) | Change::Insert(_) if entries.contains_key(name.as_str()) => {
                let cause = format!("{noun} `{name}` already exists");
                return Err(Failure::new(Reason::AlreadyExists, cause));
            }
            Change::Add(fields) => {
                let mut table = Table::new();
                for (key, text) in fields.iter().filter(|(_, text)| !text.is_empty()) {
                    table.insert(key, value(*text));
                }
                entries.insert(name.as_str(), Item::Table(table));
            }
            Change::Insert(table) => {
                entries.insert(name.as_str(), Item::Table(table.clone()));
            }
            Change::Edit(edit) => {
                let entry = entries.get_mut(name.as_str()).and_then(Item::as_table_like_mut);
                edit(entry.ok_or_else(|| {
                    Failure::new(Reason::NotFound, format!("no {noun} `{name}` in this cluster"))
                })?)?;
            }
            Change::Remove => {
                entries.remove(name.as_str()).ok_or_else(|| {
                    Failure::new(Reason::NotFound, format!("no {noun} `{name}` in this cluster"))
                })?;
            }
        }
        Ok(document.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_comes_and_goes_and_the_rest_stays() {
        let name = "lan".parse().unwrap();
        let entry =
            Entry { document: "networks.toml", section: "networks", noun: "network", name: &name };
        let before = "# ours\n[networks.wan] # the other\nbridge = \"br1\"\n";
        let fields = [("bridge", "br0"), ("uplink", "")];
        let with = entry.edit(before, &Change::Add(&fields)).unwrap();
        assert!(with.starts_with(before), "{with}");
        assert!(with.contains("[networks.lan]\nbridge = \"br0\"\n"), "{with}");
        assert!(!with.contains("uplink"), "{with}");
        let twice = entry.edit(&with, &Change::Add(&fields)).unwrap_err();
        assert_eq!(twice.reason(), Reason::AlreadyExists);
        let without = entry.edit(&with, &Change::Remove).unwrap();
        assert_eq!(without.trim(), before.trim());
        let gone = entry.edit(&without, &Change::Remove).unwrap_err();
        assert_eq!(gone.reason(), Reason::NotFound);
        let new = entry.edit("", &Change::Add(&fields)).unwrap();
        assert_eq!(new, "[networks.lan]\nbridge = \"br0\"\n");
        assert!(entry.edit("networks = 3", &Change::Add(&fields)).is_err());
        assert!(entry.edit("x = [", &Change::Add(&fields)).is_err());
    }
}
