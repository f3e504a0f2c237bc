//! A guest's DNS message.

#![no_main]

mod overlay;

use guest_services::Resolution;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|query: &[u8]| {
    if let Some(Resolution::Reply(reply) | Resolution::Forward { failure: reply }) =
        overlay::DIRECTORY.resolve(query)
    {
        assert!(reply.len() <= 512 && reply[..2] == query[..2]);
        // Two servers must not answer each other for ever.
        assert!(overlay::DIRECTORY.resolve(&reply).is_none());
    }
});
