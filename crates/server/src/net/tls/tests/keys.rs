//! Tests private keys that OpenSSL has encrypted.

use super::key_file::{KeyError, parse};
use super::pki::{Listener, leaf, pem_of};
use crate::config::Secret;

const PKCS8: &str = include_str!("../../../../fixtures/tls/pkcs8-keys.pem");
pub(super) const TRADITIONAL: &str = include_str!("../../../../fixtures/tls/traditional-keys.pem");
const PKCS12: &str = include_str!("../../../../fixtures/tls/pkcs12-key.pem");
pub(super) const CERTIFICATE: &str = include_str!("../../../../fixtures/tls/all-names.pem");

pub(super) fn sections(text: &str) -> Vec<String> {
    text.split("-----BEGIN").skip(1).map(|rest| format!("-----BEGIN{rest}")).collect()
}

#[test]
fn every_cipher_decrypts_to_the_plain_key() {
    for (file, n_ciphers) in [(PKCS8, 4), (TRADITIONAL, 5)] {
        let mut encrypted = sections(file);
        let plain = parse(encrypted.remove(0).as_bytes(), "unused").unwrap();
        assert_eq!(encrypted.len(), n_ciphers);
        for key in encrypted {
            assert_eq!(parse(key.as_bytes(), "hare").unwrap(), plain, "{key}");
            let combined = format!("Bag Attributes\n{CERTIFICATE}{key}").replace('\n', "\r\n");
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
fn errors_name_the_setting_or_the_command_but_not_the_password() {
    let mut listener = Listener::new("password");
    listener.write("server.key", &sections(PKCS8)[1]);
    assert!(listener.load_error().ends_with("amqp.tls.password is not set"));
    listener.config.amqp.tls.password = Secret("s3cret".to_owned());
    assert!(listener.load_error().ends_with("amqp.tls.password does not decrypt the key"));
    listener.write("server.key", PKCS12);
    let error = listener.load_error();
    assert!(error.contains("`openssl pkey ") && !error.contains("s3cret"), "{error}");
}

#[tokio::test]
async fn key_may_be_in_the_certificate_file() {
    let mut listener = Listener::new("combined");
    let server = listener.root.issue(leaf("localhost"));
    let file = listener.write("both.pem", server.key.serialize_pem() + &pem_of(&[&server]));
    listener.config.amqp.tls.certfile = Some(file);
    assert_eq!(listener.verdict(&[&listener.root.issue(leaf("a"))]).await, "ok");
}
