//! A passkey's client data, and after a NUL byte its attestation object or authenticator data.

#![no_main]

// Its crate would bring the clients of LDAP, OpenID Connect and ACME along.
#[allow(dead_code, unused_imports)]
#[path = "../../../node-agent/identity/src/webauthn/mod.rs"]
mod webauthn;

use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use ring::digest::{SHA256, digest};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use webauthn::{Assertion, Error, Registration};

const DOMAIN: &str = "cluster.test";
/// An Ed25519 key in COSE form, up to its 32 bytes.
const COSE: &[u8] = b"\xa4\x01\x01\x03\x27\x20\x06\x21\x58\x20";
/// The flags for the user's presence and verification.
const VERIFIED: u8 = 0x05;

static KEY: LazyLock<Ed25519KeyPair> =
    LazyLock::new(|| Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap());

fuzz_target!(|data: &[u8]| {
    let mut parts = data.splitn(2, |byte| *byte == 0);
    let (client_data, rest) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let signed = [rest, digest(&SHA256, client_data).as_ref()].concat();
    let signature = KEY.sign(&signed);
    let assertion =
        Assertion { client_data, authenticator_data: rest, signature: signature.as_ref() };

    if let Ok(made) = Registration::parse(client_data, rest, Some(DOMAIN)) {
        assert!((1..=1023).contains(&made.id.len()) && made.public_key.len() <= 2048);
        assert!(made.client.origin.contains(&made.rp_id));
        assert!(assertion.verify(&made.public_key, &made.rp_id).is_err(), "it is no login");
    }

    // The signature is right, so that the input reaches the checks behind it.
    match assertion.verify(&[COSE, KEY.public_key().as_ref()].concat(), DOMAIN) {
        Ok(_) => {
            assert!(rest.starts_with(digest(&SHA256, DOMAIN.as_bytes()).as_ref()));
            assert_eq!(rest[32] & VERIFIED, VERIFIED);
        }
        Err(error) => assert_ne!(error, Error::Signature),
    }
});
