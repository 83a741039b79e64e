//! Tests private keys that OpenSSL has encrypted.

use crate::key_file::{KeyError, parse, private_key_in};
use crate::testing::{ALL_NAMES, PKCS8, sections};

pub(super) const TRADITIONAL: &str = include_str!("../../fixtures/traditional-keys.pem");

#[test]
fn every_cipher_decrypts_to_the_plain_key() {
    for (file, n_ciphers) in [(PKCS8, 4), (TRADITIONAL, 5)] {
        let mut encrypted = sections(file);
        let plain = parse(encrypted.remove(0).as_bytes(), "unused").unwrap();
        assert_eq!(encrypted.len(), n_ciphers);
        for key in encrypted {
            assert_eq!(parse(key.as_bytes(), "hare").unwrap(), plain, "{key}");
            let combined = format!("Bag Attributes\n{ALL_NAMES}{key}").replace('\n', "\r\n");
            assert_eq!(parse(combined.as_bytes(), "hare").unwrap(), plain, "{key}");
            assert_eq!(parse(key.as_bytes(), ""), Err(KeyError::NoPassword));
            assert_eq!(parse(key.as_bytes(), "rabbit"), Err(KeyError::WrongPassword));
        }
    }
}

#[test]
fn wrong_password_with_valid_padding_is_still_wrong() {
    let key = &sections(TRADITIONAL)[1];
    for n in 0..2000 {
        assert_eq!(parse(key.as_bytes(), &n.to_string()), Err(KeyError::WrongPassword));
    }
}

#[test]
fn client_prefers_a_plain_key_and_a_listener_takes_the_first() {
    let keys = sections(PKCS8);
    let plain = parse(keys[0].as_bytes(), "").unwrap();
    let both = format!("{}{}", keys[1], keys[0]);
    assert_eq!(private_key_in(both.as_bytes(), ""), Some(plain));
    assert_eq!(parse(both.as_bytes(), "rabbit"), Err(KeyError::WrongPassword));
    assert!(private_key_in(sections(TRADITIONAL)[1].as_bytes(), "hare").is_some());
}
