//! libvirt domain XML.

#![no_main]

mod plan;

use libfuzzer_sys::fuzz_target;
use vm_import::Format;

fuzz_target!(|definition: &[u8]| {
    if Format::detect(definition) == Some(Format::Libvirt) {
        plan::check_levels(|options, level| vm_import::plan_at(definition, options, level));
    }
});
