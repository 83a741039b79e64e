//! Tests the chain that a listener sends, and the chains that it accepts.

use super::pki::{Holder, Listener, ca, expired, leaf, pem_of};
use crate::cluster::mutual_tls::MutualTls;
use crate::config::ClusterTls;

#[tokio::test]
async fn server_chain_is_completed_from_the_ca_file() {
    let listener = Listener::new("chain");
    let upper = listener.root.issue(ca("upper"));
    let (lower, namesake) = (upper.issue(ca("lower")), upper.issue(ca("lower")));
    listener.present(&lower.issue(leaf("localhost")));
    listener.trust(&[&listener.root, &lower, &namesake, &upper]);
    assert_eq!(listener.outcome(&[&listener.root.issue(leaf("a"))]).await, "ok");
    assert_eq!(listener.acceptor().shown.len(), 5, "each certificate is listed once");
}

#[tokio::test]
async fn depth_counts_intermediates_from_the_client_and_from_the_ca_file() {
    let mut listener = Listener::new("depth");
    let between = listener.root.issue(ca("between"));
    let (near, far) = (listener.root.issue(leaf("near")), between.issue(leaf("far")));
    listener.config.amqp.tls.depth = 1;
    assert_eq!(listener.outcome(&[&far, &between]).await, "ok");
    assert_eq!(listener.outcome(&[&far]).await, "UnknownIssuer");
    listener.trust(&[&between, &listener.root]);
    assert_eq!(listener.outcome(&[&far]).await, "ok");
    listener.config.amqp.tls.depth = 0;
    assert_eq!(listener.outcome(&[&near]).await, "ok");
    assert!(listener.outcome(&[&far]).await.contains("MaximumPathDepthExceeded"));
}

#[tokio::test]
async fn intermediate_in_the_ca_file_is_a_root_only_without_its_issuer() {
    let listener = Listener::new("anchors");
    let between = listener.root.issue(ca("between"));
    listener.trust(&[&between]);
    assert_eq!(listener.outcome(&[&between.issue(leaf("a"))]).await, "ok");
    assert_eq!(listener.outcome(&[&listener.root.issue(leaf("a"))]).await, "UnknownIssuer");
    let old = listener.root.issue(expired(ca("old")));
    listener.trust(&[&old, &listener.root]);
    assert_eq!(listener.outcome(&[&old.issue(leaf("a"))]).await, "certificate expired");
}

#[tokio::test]
async fn version_1_client_certificate_passes_the_same_checks() {
    let listener = Listener::new("v1");
    let root = &listener.root;
    let between = root.issue(ca("between"));
    let good = root.issue_version_1(leaf("anna"));
    assert_eq!(listener.outcome(&[&good]).await, "ok");
    assert_eq!(listener.outcome(&[&between.issue_version_1(leaf("a")), &between]).await, "ok");
    let old = root.issue_version_1(expired(leaf("a")));
    assert_eq!(listener.outcome(&[&old]).await, "certificate expired");
    let forged = Holder::root().issue_version_1(leaf("a"));
    assert_eq!(listener.outcome(&[&forged]).await, "BadSignature");
    let stolen = Holder { der: good.der.clone(), ..root.issue(leaf("thief")) };
    assert_eq!(listener.outcome(&[&stolen]).await, "BadSignature");
    for issued in [good.issue(leaf("admin")), good.issue_version_1(leaf("admin"))] {
        assert_ne!(listener.outcome(&[&issued, &good]).await, "ok", "version 1 is no CA");
    }
    let plain = root.issue(leaf("no CA"));
    assert_ne!(listener.outcome(&[&plain.issue_version_1(leaf("a")), &plain]).await, "ok");
}

#[test]
fn version_1_certificate_serves_a_listener_but_not_a_node() {
    let listener = Listener::new("v1-server");
    listener.present(&listener.root.issue_version_1(leaf("localhost")));
    assert_eq!(listener.acceptor().shown.len(), 2);
    let tls = listener.config.tls.clone();
    let node =
        ClusterTls { certfile: tls.certfile, keyfile: tls.keyfile, cacertfile: tls.cacertfile };
    let error = MutualTls::new(&node).map(drop).unwrap_err().to_string();
    assert!(error.contains("version 1") && error.contains("openssl x509 -req"), "{error}");
    listener.write("server.pem", pem_of(&[&listener.root.issue_version_1(leaf("other"))]));
    assert!(listener.load_error().contains("cannot be used with the certificate"));
}
