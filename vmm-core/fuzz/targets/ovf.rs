//! An OVF descriptor.

#![no_main]

mod plan;

use libfuzzer_sys::fuzz_target;
use vm_import::Format;

fuzz_target!(|data: &[u8]| {
    let (definition, options) = (data, plan::options());
    if Format::detect(definition) == Some(Format::Ovf) {
        plan::check(vm_import::plan(definition, &options));
    }
});
