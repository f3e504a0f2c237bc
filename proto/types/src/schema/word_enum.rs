//! Declares a key's value that is one of a few words.

/// Declares enums whose variants are written as the given words, in documents and in CLI options.
macro_rules! words {
    ($(
        $(#[doc = $doc:literal])+
        pub enum $name:ident {
            $($(#[doc = $variant_doc:literal])+ $variant:ident = $word:literal,)+
        }
    )+) => {
        $(
            $(#[doc = $doc])+
            #[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
            pub enum $name {
                $($(#[doc = $variant_doc])+ #[serde(rename = $word)] $variant,)+
            }

            impl $name {
                /// All valid words.
                pub const WORDS: &'static [&'static str] = &[$($word),+];

                /// The word in documents.
                #[must_use]
                pub fn word(self) -> &'static str {
                    match self {
                        $(Self::$variant => $word,)+
                    }
                }

                /// The value that a word stands for.
                #[must_use]
                pub fn from_word(word: &str) -> Option<Self> {
                    match word {
                        $($word => Some(Self::$variant),)+
                        _ => None,
                    }
                }
            }

            impl $crate::schema::Described for $name {
                const SHAPE: $crate::schema::Shape = $crate::schema::Shape::Words(Self::WORDS);
            }
        )+
    };
}

pub(crate) use words;
