//! The values of a VM's `cpu` key.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize};

use crate::schema::{Described, Shape};

/// Which CPU the guest sees.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum CpuModel {
    /// The features that all nodes of the cluster share.
    #[default]
    Baseline,
    /// All that the node has; the VM may not be able to move.
    Host,
    /// The features that the nodes with the level x86-64-v2 share.
    #[serde(rename = "x86-64-v2")]
    V2,
    /// The features that the nodes with the level x86-64-v3 share.
    #[serde(rename = "x86-64-v3")]
    V3,
    /// The features that the nodes with the level x86-64-v4 share.
    #[serde(rename = "x86-64-v4")]
    V4,
}

impl<'de> Deserialize<'de> for CpuModel {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;
        impl serde::de::Visitor<'_> for Visitor {
            type Value = CpuModel;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("\"baseline\", \"host\" or a level such as \"x86-64-v3\"")
            }
            fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<CpuModel, E> {
                CpuModel::from_word(text).ok_or_else(|| E::unknown_variant(text, CpuModel::WORDS))
            }
            fn visit_i64<E: serde::de::Error>(self, count: i64) -> Result<CpuModel, E> {
                Err(E::custom(format_args!(
                    "`cpu` is the model, such as \"baseline\"; for the number of vCPUs write \
                     `cpus = {count}`"
                )))
            }
        }
        deserializer.deserialize_any(Visitor)
    }
}

impl Described for CpuModel {
    const SHAPE: Shape = Shape::Words(Self::WORDS);
}
