//! Tests the key file and the password of a listener.

use super::pki::{Listener, leaf, pem_of};
use crate::config::Secret;
use leveret_tls::testing::{PKCS8, PKCS12, sections};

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
    assert_eq!(listener.outcome(&[&listener.root.issue(leaf("a"))]).await, "ok");
}
