//! Turns Secure Boot on or off in a VM's UEFI variables, before the firmware starts.
//!
//! The first time that it is turned on, Microsoft's certificates are enrolled. After that the keys
//! are the guest's: changing them behind its back would lock it out of secrets sealed to them.

use std::io;

use uuid::{Uuid, uuid};

use super::store::{BOOT_ONLY, Key, Patch, SIGNED, Store, length_at};

const GLOBAL: Uuid = uuid!("8be4df61-93ca-11d2-aa0d-00e098032b8c");
const DATABASE: Uuid = uuid!("d719b2cb-3d3a-4596-a3bc-dad00e67656f");
const HOLDFAST: Uuid = uuid!("6f1d3c52-8a47-4e0b-9b35-c2d7e41a90f8");
const MICROSOFT: Uuid = uuid!("77fa9abd-0359-4d32-bd60-28f4e78f784b");
const X509: Uuid = uuid!("a5c059a1-94e4-4aa7-87b5-ab155c2bf072");
const SHA256: Uuid = uuid!("c1c41626-504c-4092-aca9-41f936934328");

const PK: Key = (GLOBAL, "PK");
const KEK: Key = (GLOBAL, "KEK");
const DB: Key = (DATABASE, "db");
const DBX: Key = (DATABASE, "dbx");
/// EDK2's switch.
const ENABLE: Key = (uuid!("f0a30bc7-af08-4556-99c4-001009c93a44"), "SecureBootEnable");
/// The setting that was applied last.
const APPLIED: Key = (HOLDFAST, "HoldfastSecureBoot");

const PLATFORM_KEY: &[u8] = include_bytes!("certificates/ms-oem-pk-2023.der");
const EXCHANGE_KEYS: [&[u8]; 2] = [
    include_bytes!("certificates/ms-kek-2011.der"),
    include_bytes!("certificates/ms-kek-2023.der"),
];
const SIGNERS: [&[u8]; 5] = [
    include_bytes!("certificates/windows-2011.der"),
    include_bytes!("certificates/ms-uefi-2011.der"),
    include_bytes!("certificates/windows-2023.der"),
    include_bytes!("certificates/ms-uefi-2023.der"),
    include_bytes!("certificates/ms-uefi-rom-2023.der"),
];

/// The writes that apply the setting to a flash with this content.
pub(super) fn plan(flash: &[u8], is_on: bool) -> io::Result<Vec<Patch>> {
    let Some(mut store) = Store::parse(flash) else {
        // After a power cut during a compaction, only the firmware can recover the store.
        if is_on {
            tracing::warn!("cannot read the UEFI variables; no Secure Boot keys are enrolled");
        }
        return Ok(Vec::new());
    };
    apply(&mut store, is_on).ok_or_else(|| {
        io::Error::other(
            "the UEFI variables are full: boot the VM with the previous setting and delete some, \
             or rename their image to start with new ones",
        )
    })?;
    Ok(store.patches)
}

fn apply(store: &mut Store<'_>, is_on: bool) -> Option<()> {
    let setting = [u8::from(is_on)];
    match store.get(APPLIED) {
        Some(applied) if applied == setting => return Some(()),
        None if !is_on => return Some(()),
        None => enroll(store)?,
        Some(_) => {}
    }
    store.set(ENABLE, BOOT_ONLY, &setting)?;
    store.set(APPLIED, BOOT_ONLY, &setting)
}

fn enroll(store: &mut Store<'_>) -> Option<()> {
    let has_owner = store.get(PK).is_some();
    let exchange_keys = store.get(KEK).unwrap_or_default();
    // An owner who does not trust Microsoft keeps that choice.
    if has_owner && !EXCHANGE_KEYS.iter().any(|key| contains(exchange_keys, key)) {
        return Some(());
    }
    for (key, certificates) in [(DB, &SIGNERS[..]), (KEK, &EXCHANGE_KEYS[..])] {
        let mut lists = store.get(key).unwrap_or_default().to_vec();
        for certificate in certificates {
            if !contains(&lists, certificate) {
                lists.extend(signature_list(X509, MICROSOFT, certificate)?);
            }
        }
        store.set(key, SIGNED, &lists)?;
    }
    if store.get(DBX).is_none() {
        // Guests expect the variable, which cannot be empty. This forbids the empty file.
        let nothing = ring::digest::digest(&ring::digest::SHA256, &[]);
        store.set(DBX, SIGNED, &signature_list(SHA256, HOLDFAST, nothing.as_ref())?)?;
    }
    if !has_owner {
        // Last, because it ends setup mode.
        store.set(PK, SIGNED, &signature_list(X509, MICROSOFT, PLATFORM_KEY)?)?;
    }
    Some(())
}

/// An `EFI_SIGNATURE_LIST` with one entry.
fn signature_list(kind: Uuid, owner: Uuid, entry: &[u8]) -> Option<Vec<u8>> {
    let entry_bytes = u32::try_from(16 + entry.len()).ok()?;
    let mut list = kind.to_bytes_le().to_vec();
    list.extend([28 + entry_bytes, 0, entry_bytes].into_iter().flat_map(u32::to_le_bytes));
    list.extend(owner.to_bytes_le());
    list.extend_from_slice(entry);
    Some(list)
}

fn contains(mut lists: &[u8], certificate: &[u8]) -> bool {
    while let Some((list, rest)) = length_at(lists, 16).and_then(|at| lists.split_at_checked(at)) {
        let Some(entries) = list.get(28..) else { break };
        if entries.chunks(16 + certificate.len()).any(|it| it.get(16..) == Some(certificate)) {
            return true;
        }
        lists = rest;
    }
    false
}

#[cfg(test)]
mod tests {
    use super::super::store::empty;
    use super::*;

    fn patched(flash: &[u8], patches: &[Patch]) -> Vec<u8> {
        let mut flash = flash.to_vec();
        for (offset, bytes) in patches {
            flash[*offset..offset + bytes.len()].copy_from_slice(bytes);
        }
        flash
    }

    fn switched(flash: &[u8], is_on: bool) -> Vec<u8> {
        patched(flash, &plan(flash, is_on).unwrap())
    }

    fn value(flash: &[u8], key: Key) -> Vec<u8> {
        Store::parse(flash).unwrap().get(key).unwrap_or_default().to_vec()
    }

    /// A store with another platform key, which trusts one certificate.
    fn owned(exchange_key: &[u8]) -> Vec<u8> {
        let flash = empty(0x1_0000);
        let mut store = Store::parse(&flash).unwrap();
        for (key, entry) in [(PK, &b"owner"[..]), (KEK, exchange_key), (DB, SIGNERS[0])] {
            store.set(key, SIGNED, &signature_list(X509, HOLDFAST, entry).unwrap()).unwrap();
        }
        patched(&flash, &store.patches)
    }

    #[test]
    fn the_first_start_enrolls_both_generations_and_later_ones_change_nothing() {
        assert!(plan(&empty(0x1_0000), false).unwrap().is_empty());
        let on = switched(&empty(0x1_0000), true);
        let has =
            |key, name: &str| value(&on, key).windows(name.len()).any(|it| it == name.as_bytes());
        assert!(has(DB, "Corporation UEFI CA 2011") && has(DB, "Microsoft UEFI CA 2023"));
        assert!(has(DB, "Windows Production PCA 2011") && has(DB, "Windows UEFI CA 2023"));
        assert!(has(KEK, "KEK CA 2011") && has(KEK, "KEK 2K CA 2023"));
        assert!(has(PK, "Windows OEM Devices PK"));
        assert_eq!(value(&on, ENABLE), [1]);
        assert!(plan(&on, true).unwrap().is_empty());
        let off = switched(&on, false);
        assert_eq!((value(&off, ENABLE), value(&off, DB)), (vec![0], value(&on, DB)));
        assert_eq!(value(&switched(&off, true), ENABLE), [1]);
    }

    #[test]
    fn imported_keys_are_extended_only_if_they_trust_microsoft() {
        let (own, stock) = (owned(b"mine"), owned(EXCHANGE_KEYS[0]));
        assert_eq!(value(&switched(&own, true), DB), value(&own, DB));
        let extended = switched(&stock, true);
        assert_eq!(value(&extended, PK), value(&stock, PK));
        let expected: usize = SIGNERS.iter().map(|signer| 44 + signer.len()).sum();
        assert_eq!(value(&extended, DB).len(), expected);
    }

    #[test]
    fn an_interrupted_enrollment_is_completed_by_the_next_start() {
        for flash in [empty(0x1_0000), owned(EXCHANGE_KEYS[0])] {
            let (patches, complete) = (plan(&flash, true).unwrap(), switched(&flash, true));
            for done in 0..patches.len() {
                let resumed = switched(&patched(&flash, &patches[..done]), true);
                for key in [PK, KEK, DB, DBX, ENABLE, APPLIED] {
                    assert!(value(&resumed, key) == value(&complete, key), "{key:?} at {done}");
                }
            }
        }
    }

    #[test]
    fn a_full_store_is_refused() {
        assert!(plan(&empty(4096), true).unwrap_err().to_string().contains("are full"));
    }
}
