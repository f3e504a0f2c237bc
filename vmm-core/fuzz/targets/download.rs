//! A URL that a user gives, and a list of checksums that a server sends.

#![no_main]

#[allow(dead_code)]
#[path = "../../../node-agent/operations/src/images/checksum.rs"]
mod checksum;
mod failure;
#[allow(dead_code)]
#[path = "../../../node-agent/operations/src/images/url.rs"]
mod url;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let text = String::from_utf8_lossy(data);
    if let Some(found) = checksum::Checksum::find(&text, "disk.qcow2") {
        assert!(text.to_ascii_lowercase().contains(found.as_str()));
    }
    if let Ok(url) = url::Url::parse(&text) {
        assert_eq!(url.curl_config().lines().count(), 1);
        assert!(!url.file_name().contains('/'));
    }
});
