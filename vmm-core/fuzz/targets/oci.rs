//! The name of an OCI image, or the manifest or configuration that a registry sends for it.

#![no_main]

#[allow(dead_code)]
#[path = "../../../node-agent/operations/src/images/checksum.rs"]
mod checksum;
mod failure;
#[allow(dead_code)]
#[path = "../../../node-agent/operations/src/containers/manifest.rs"]
mod manifest;
#[allow(dead_code)]
#[path = "../../../node-agent/operations/src/containers/reference.rs"]
mod reference;

use libfuzzer_sys::fuzz_target;
use manifest::{Config, Manifest};
use proto_guest::Frame;
use reference::{Digest, Reference};

/// Stands in for the agent's module.
mod images {
    pub(crate) use crate::checksum;

    pub(crate) fn shown(name: &str) -> String {
        name.replace(char::is_control, "?")
    }
}

fn invalid(_: impl Into<String>) -> failure::Failure {
    failure::Failure
}

/// A digest becomes the name of a file.
fn check(digest: &Digest) {
    assert!(digest.hex().len() == 64 && digest.hex().bytes().all(|it| it.is_ascii_hexdigit()));
}

fuzz_target!(|data: &[u8]| {
    match Manifest::parse(data) {
        Ok(Manifest::Index(digest)) => check(&digest),
        Ok(Manifest::Image { config, layers }) => {
            assert!((1..=256).contains(&layers.len()));
            layers.iter().map(|layer| &layer.digest).chain([&config]).for_each(check);
        }
        Err(why) => assert!(!why.contains(char::is_control), "{why:?}"),
    }
    match Config::parse(data) {
        Ok(config) => {
            assert!(config.volumes.iter().all(|it| it.starts_with('/') && !it.contains("//")));
            Frame::message(&config.image).unwrap().encode().unwrap();
        }
        Err(why) => assert!(!why.contains(char::is_control), "{why:?}"),
    }
    if let Ok(name) = Reference::parse(&String::from_utf8_lossy(data)) {
        let is_plain = |it: char| it.is_ascii_alphanumeric() || "/._-:@".contains(it);
        assert!(name.for_skopeo().chars().all(is_plain));
        assert_eq!(Reference::parse(&name.to_string()).unwrap(), name);
    }
});
