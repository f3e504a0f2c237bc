//! The cluster's feature level, which keeps nodes from writing what older members cannot read.

use serde::{Deserialize, Serialize};

/// A feature level. A cluster uses a feature only once its level has been raised to the feature's.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Level(pub u32);

impl Level {
    /// The level of release 0.1.0, and of a cluster without a level record.
    pub const FIRST_RELEASE: Self = Self(0);
    /// The level of release 0.3.0.
    pub const TWO: Self = Self(2);
    /// The highest level that this release supports.
    pub const MAX: Self = Self::TWO;

    /// Whether this is [`Self::FIRST_RELEASE`], which records leave out.
    #[must_use]
    pub fn is_first_release(&self) -> bool {
        *self == Self::FIRST_RELEASE
    }
}

impl std::fmt::Display for Level {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

/// The cluster's feature level. It only rises.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LevelRecord {
    /// Every member supports this level.
    pub level: Level,
}
