//! How much space pools leave free, how much they have promised, and when guests must stop writing.

mod promise;
mod shortage;

pub use promise::{Inventory, Promise, check_promise, inventory};
pub use shortage::{directory_shortage, own_shortage, replicated_shortage, shortage};

/// What pools leave free on a file system.
pub fn reserve_bytes(file_system_bytes: u64) -> u64 {
    (file_system_bytes / 50).clamp(192 << 20, 16 << 30).min(file_system_bytes / 4)
}

/// Guests pause below this much free space in a pool. Repairs and imports must leave it. It has to
/// take what guests write until the pause reaches them, which is about a second.
pub fn watermark_bytes(capacity_bytes: u64) -> u64 {
    (capacity_bytes / 100).clamp(64 << 20, 8 << 30).min(capacity_bytes / 8)
}

/// Rounds down. 0 if `whole` is.
pub fn percent(part: u64, whole: u64) -> u32 {
    let percent = (u128::from(part) * 100).checked_div(whole.into()).unwrap_or(0);
    u32::try_from(percent).unwrap_or(u32::MAX)
}
