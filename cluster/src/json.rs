//! Encodes records as JSON values of the store, and decodes them.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::StoreError;
use crate::types::KeyValue;

pub(crate) fn to_json<T: Serialize>(value: &T) -> Result<Vec<u8>, StoreError> {
    serde_json::to_vec(value).map_err(|error| StoreError::Invalid(error.to_string()))
}

pub(crate) fn from_json<T: DeserializeOwned>(kv: &KeyValue) -> Result<T, StoreError> {
    serde_json::from_slice(&kv.value).map_err(|error| StoreError::Failed {
        why: format!("the record `{}` is damaged: {error}", kv.key),
    })
}
