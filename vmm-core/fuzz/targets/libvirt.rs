//! libvirt domain XML.

#![no_main]

mod plan;

use libfuzzer_sys::fuzz_target;
use vm_import::Format;

fuzz_target!(|data: &[u8]| {
    let (definition, options) = (data, plan::options());
    if Format::detect(definition) == Some(Format::Libvirt) {
        plan::check(vm_import::plan(definition, &options));
    }
});
