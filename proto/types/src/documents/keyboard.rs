//! The keyboard layout of a guest.

use crate::schema::words;

words! {
    /// A keyboard layout.
    pub enum KeyboardLayout {
        /// English (United States).
        Us = "us",
        /// English (United Kingdom).
        Gb = "gb",
        /// German.
        De = "de",
        /// Swiss German.
        DeCh = "de-ch",
        /// French.
        Fr = "fr",
        /// Swiss French.
        FrCh = "fr-ch",
        /// Belgian.
        Be = "be",
        /// Spanish.
        Es = "es",
        /// Italian.
        It = "it",
        /// Portuguese.
        Pt = "pt",
        /// Brazilian (ABNT2).
        Br = "br",
        /// Swedish.
        Se = "se",
        /// Norwegian.
        No = "no",
        /// Danish.
        Dk = "dk",
        /// Finnish.
        Fi = "fi",
        /// Polish (programmers).
        Pl = "pl",
    }
}

impl KeyboardLayout {
    /// The layout's name in Proxmox VE and QEMU.
    #[must_use]
    pub fn proxmox_word(self) -> &'static str {
        match self {
            Self::Us => "en-us",
            Self::Gb => "en-gb",
            Self::Be => "fr-be",
            Self::Br => "pt-br",
            Self::Se => "sv",
            Self::Dk => "da",
            other => other.word(),
        }
    }

    /// The layout that has this name in Proxmox VE and QEMU.
    #[must_use]
    pub fn from_proxmox_word(word: &str) -> Option<Self> {
        let mut all = Self::WORDS.iter().filter_map(|own| Self::from_word(own));
        all.find(|layout| layout.proxmox_word() == word)
    }
}
