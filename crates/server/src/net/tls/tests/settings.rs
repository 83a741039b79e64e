//! Tests protocol versions, cipher suites, session reuse and the independence of the listeners.

use super::pki::{Holder, Listener, leaf, pem_of};
use super::*;
use tokio_rustls::rustls::HandshakeKind;
use tokio_rustls::rustls::version::{TLS12, TLS13};

fn strings(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

/// Returns the cipher suites that a TLS 1.2 and a TLS 1.3 client get.
async fn negotiated(listener: &Listener) -> [String; 2] {
    let client = listener.root.issue(leaf("a"));
    let mut suites = Vec::new();
    for version in [&TLS12, &TLS13] {
        let session = handshake(listener.acceptor(), listener.client(&[&client], version)).await;
        suites.push(session.map_or_else(|_| "refused".to_owned(), |info| info.cipher.unwrap()));
    }
    suites.try_into().unwrap()
}

#[tokio::test]
async fn only_listed_versions_are_spoken() {
    let mut listener = Listener::new("versions");
    listener.config.amqp.tls.versions = strings(&["tlsv1.3"]);
    assert_eq!(negotiated(&listener).await, ["refused", "TLS13_AES_256_GCM_SHA384"]);
    listener.config.amqp.tls.versions = strings(&["tlsv1.2", "tlsv1.1"]);
    assert_eq!(negotiated(&listener).await, ["TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", "refused"]);
}

#[tokio::test]
async fn only_listed_ciphers_are_used_in_the_chosen_order() {
    let mut listener = Listener::new("ciphers");
    let (chacha, aes) = (
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
        "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    );
    listener.config.amqp.tls.ciphers =
        strings(&[chacha, "DHE-RSA-AES256-SHA:ECDHE-ECDSA-AES128-GCM-SHA256"]);
    assert_eq!(negotiated(&listener).await, [aes, "refused"]);
    listener.config.amqp.tls.honor_cipher_order = true;
    assert_eq!(negotiated(&listener).await, [chacha, "refused"]);
    listener.config.amqp.tls.ciphers = strings(&["TLS_AES_128_GCM_SHA256"]);
    assert_eq!(negotiated(&listener).await, ["refused", "TLS13_AES_128_GCM_SHA256"]);
}

#[test]
fn ciphers_that_do_not_fit_the_key_are_refused() {
    let mut listener = Listener::new("cipher-key");
    listener.config.amqp.tls.ciphers = strings(&["ECDHE-RSA-AES128-GCM-SHA256"]);
    let error = listener.load_error();
    assert!(error.contains("none of the `ciphers` works with the ECDSA key"), "{error}");
}

/// Connects twice, and returns whether the second session resumed the first.
async fn resumes(listener: &Listener) -> bool {
    let acceptor = listener.acceptor();
    let connector = listener.client(&[&listener.root.issue(leaf("a"))], &TLS13);
    handshake(acceptor.clone(), connector.clone()).await.unwrap();
    let (client_end, server_end) = duplex(16 * 1024);
    let client = connector.connect(ServerName::try_from("localhost").unwrap(), client_end);
    let (server, _client) = tokio::join!(acceptor.rustls.accept(server_end), client);
    server.unwrap().get_ref().1.handshake_kind() == Some(HandshakeKind::Resumed)
}

#[tokio::test]
async fn sessions_are_not_resumed_if_forbidden_or_revocation_is_checked() {
    let mut listener = Listener::new("resume");
    assert!(resumes(&listener).await);
    listener.config.amqp.tls.reuse_sessions = false;
    assert!(!resumes(&listener).await);
    listener.config.amqp.tls =
        ListenerTls { crl_check: CrlCheck::BestEffort, ..Default::default() };
    assert!(!resumes(&listener).await);
}

#[tokio::test]
async fn each_listener_has_its_own_files_and_verification() {
    let mut listener = Listener::new("each");
    let foreign = Holder::root().issue(leaf("localhost"));
    listener.config.management.tls_listen = strings(&["127.0.0.1:0"]);
    listener.config.management.tls.verify = Some(Verify::VerifyNone);
    listener.config.prometheus.tls_listen = strings(&["127.0.0.1:0"]);
    let file = listener.write("metrics.pem", pem_of(&[&foreign]) + &foreign.key.serialize_pem());
    listener.config.prometheus.tls.certfile = Some(file);
    let acceptors = Acceptors::load(&listener.config).unwrap();
    let of = |service| acceptors.subscribe(service).borrow().clone();
    assert_ne!(listener.outcome_of(&of(TlsService::Amqp), &[]).await, "ok");
    assert_eq!(listener.outcome_of(&of(TlsService::Management), &[]).await, "ok");
    let client = listener.root.issue(leaf("a"));
    assert_ne!(listener.outcome_of(&of(TlsService::Prometheus), &[&client]).await, "ok");
    assert_eq!(acceptors.shown().len(), 3);

    listener.write("metrics.pem", "damaged");
    assert!(acceptors.renew(&listener.config).is_err());
    let renewed = listener.root.issue(leaf("localhost"));
    listener.write("metrics.pem", pem_of(&[&renewed]) + &renewed.key.serialize_pem());
    acceptors.renew(&listener.config).unwrap().apply();
    assert_eq!(listener.outcome_of(&of(TlsService::Prometheus), &[&client]).await, "ok");
    assert_ne!(listener.outcome_of(&of(TlsService::Prometheus), &[]).await, "ok");
}

#[tokio::test]
async fn settings_that_only_another_section_uses_are_loaded_and_renewed() {
    let mut listener = Listener::new("lent");
    listener.config.amqp.tls_listen.clear();
    let needed = [TlsService::Amqp.into()];
    let acceptors = Acceptors::load_sections(&listener.config, &needed).unwrap();
    let current = || acceptors.subscribe(TlsService::Amqp).borrow().clone();
    assert_ne!(listener.outcome_of(&current(), &[]).await, "ok");
    listener.config.tls.fail_if_no_peer_cert = false;
    acceptors.renew(&listener.config).unwrap().apply();
    assert_eq!(listener.outcome_of(&current(), &[]).await, "ok");
}

#[tokio::test]
async fn listener_that_a_reload_removes_keeps_its_verification_until_the_restart() {
    let mut listener = Listener::new("removed");
    let acceptors = Acceptors::load(&listener.config).unwrap();
    listener.config.amqp.tls_listen.clear();
    listener.config.tls.verify = Verify::VerifyNone;
    listener.config.tls.fail_if_no_peer_cert = false;
    acceptors.renew(&listener.config).unwrap().apply();
    let running = acceptors.subscribe(TlsService::Amqp).borrow().clone();
    assert_ne!(listener.outcome_of(&running, &[]).await, "ok");
    assert_eq!(listener.outcome_of(&running, &[&listener.root.issue(leaf("a"))]).await, "ok");
}
