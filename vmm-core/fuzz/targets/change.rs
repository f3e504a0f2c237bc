//! What is done to a saved state.

use libfuzzer_sys::arbitrary::{self, Arbitrary};
use vmm_core::state::Section;

/// Bytes that take the place of others.
#[derive(Debug, Arbitrary)]
pub struct Splice {
    at: u16,
    /// How many they take the place of.
    less: u8,
    bytes: Vec<u8>,
}

impl Splice {
    pub fn apply(self, to: &mut Vec<u8>) {
        let from = usize::from(self.at) % (to.len() + 1);
        let end = (from + usize::from(self.less)).min(to.len());
        to.splice(from..end, self.bytes);
    }
}

/// Of one section.
#[derive(Debug, Arbitrary)]
pub struct Change {
    section: u8,
    splice: Splice,
    version: Option<u16>,
}

impl Change {
    pub fn apply(self, sections: &mut [Section]) {
        let section = &mut sections[usize::from(self.section) % sections.len()];
        self.splice.apply(&mut section.bytes);
        section.version = self.version.unwrap_or(section.version);
    }
}
