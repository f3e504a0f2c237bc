//! A guest's Ethernet frame: DHCP, DHCPv6 or a router solicitation.

#![no_main]

mod overlay;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|frame: &[u8]| {
    if let Some(reply) = overlay::DIRECTORY.answer_frame(frame) {
        assert!(frame[6..12] == overlay::GUEST && reply[..6] == overlay::GUEST);
        assert!(reply.len() <= 14 + usize::from(overlay::MTU));
    }
});
