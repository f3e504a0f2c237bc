//! The last parse of each kind of document. Control loops read the same text several times a second.

use std::any::{Any, TypeId};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

type Entry = (String, Box<dyn Any + Send>);

/// Clones share their entries. An entry is valid for its exact text, so none can be stale.
#[derive(Debug, Clone, Default)]
pub(super) struct Parsed(Arc<Mutex<HashMap<TypeId, Entry>>>);

impl Parsed {
    /// `parse` must be the same pure function in each call for one `T`.
    pub(super) fn get<T: Any + Clone + Send>(
        &self,
        text: String,
        parse: impl FnOnce(&str) -> T,
    ) -> T {
        let entries = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((known, value)) = entries().get(&TypeId::of::<T>())
            && *known == text
            && let Some(value) = value.downcast_ref::<T>()
        {
            return value.clone();
        }
        let value = parse(&text);
        entries().insert(TypeId::of::<T>(), (text, Box::new(value.clone())));
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_changed_text_is_parsed_again() {
        let (parsed, mut parses) = (Parsed::default(), 0);
        for text in ["a", "a", "bb", "bb", "a"] {
            let length = parsed.get(text.to_owned(), |text| {
                parses += 1;
                text.len()
            });
            assert_eq!(length, text.len());
            assert!(parsed.get(String::new(), str::is_empty), "each type has its own entry");
        }
        assert_eq!(parses, 3);
    }
}
