//! A VMware .vmx file.

#![no_main]

mod plan;

use libfuzzer_sys::fuzz_target;
use vm_import::Format;

fuzz_target!(|definition: &[u8]| {
    if Format::detect(definition) == Some(Format::Vmx) {
        plan::check_levels(|options, level| vm_import::plan_at(definition, options, level));
    }
});
