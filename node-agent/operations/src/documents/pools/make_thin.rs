//! The part of `storage convert` that changes `storage.toml`.

use proto::Name;
use toml_edit::{TableLike, value};

use crate::access::Caller;
use crate::documents::definitions::pool_entry;
use crate::documents::entry::Change;
use crate::documents::{Documents, Wanted};
use crate::failure::Failure;

/// Makes the pool's new disks thin. Idempotent.
pub async fn make_thin(documents: &Documents, caller: &Caller, pool: &Name) -> Result<(), Failure> {
    let edit = |table: &mut dyn TableLike| {
        table.insert("thin", value(true));
        Ok(())
    };
    pool_entry(pool).change(documents, caller, &Change::Edit(&edit), &Wanted::default()).await
}
