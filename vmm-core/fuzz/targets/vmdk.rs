//! The text descriptor of a VMware disk.

#![no_main]

use libfuzzer_sys::fuzz_target;
use vm_import::vmdk::Descriptor;

fuzz_target!(|data: &[u8]| {
    let Ok(descriptor) = Descriptor::parse(data) else { return };
    let sectors: u64 = descriptor.extents.iter().map(|extent| extent.sectors).sum();
    assert!((1..=1 << 37).contains(&sectors));
});
