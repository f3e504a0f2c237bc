//! The header of an imported qcow2 image, the members of zip and XVA archives, and HTTP headers.

#![no_main]

#[allow(dead_code)]
#[path = "../../../node-agent/operations/src/images/format.rs"]
mod format;
#[allow(dead_code)]
#[path = "../../../node-agent/operations/src/images/members.rs"]
mod members;
#[allow(dead_code)]
#[path = "../../../node-agent/operations/src/images/qcow2.rs"]
mod qcow2;
#[allow(dead_code)]
#[path = "../../../node-agent/operations/src/images/response.rs"]
mod response;

use std::fs::File;
use std::io;

use libfuzzer_sys::fuzz_target;

/// Stands in for the agent's scratch file, which `format` names.
#[allow(dead_code)]
struct Staged(File);

#[allow(dead_code)]
impl Staged {
    fn file(&self) -> &File {
        &self.0
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }
}

/// Stands in for the agent's module, which starts programs.
#[allow(dead_code)]
mod compression {
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub(super) struct Codec;

    impl Codec {
        pub(super) fn of(_: &[u8]) -> Option<Self> {
            None
        }
    }
}

fuzz_target!(|data: &[u8]| {
    qcow2::Qcow2Header::parse(data);

    let mut message = String::new();
    response::Head::read(&mut &data[..], &mut message).unwrap();
    assert!(!message.contains(char::is_control));

    let mut blocks = members::XvaBlocks::default();
    for line in String::from_utf8_lossy(data).lines() {
        if let Some((name, _)) = members::zip_member(line) {
            assert!(line.ends_with(&name));
        }
        // A member of an XVA, as `NAME LENGTH`.
        let Some((member, length)) = line.split_once(' ') else { continue };
        let (end, length) = (blocks.size_bytes, length.parse().unwrap_or(0));
        match blocks.place(member, length) {
            Ok(Some(offset)) => assert!(offset >= end && blocks.size_bytes == offset + length),
            Ok(None) => {}
            Err(_) => break,
        }
    }
});
