//! Tests TLS between nodes. A node without a certificate from the cluster's CA is refused with a
//! reason.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::fs;

use leveret_tests::node::{Node, SECRET};
use leveret_tests::{Folder, TIMEOUT, eventually};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};

/// Creates a CA named `authority` and a node certificate for `names`, and returns the TLS settings.
fn files(folder: &Folder, authority: &str, names: &str) -> Vec<(&'static str, String)> {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = params.self_signed(&key).unwrap();
    let issuer = Issuer::new(params, key);
    let own = KeyPair::generate().unwrap();
    let params = CertificateParams::new(vec![names.to_owned()]).unwrap();
    let certificate = params.signed_by(&own, &issuer).unwrap();
    let write = |kind: &str, text: String| {
        let path = folder.path().join(format!("{authority}-{kind}.pem"));
        fs::write(&path, text).unwrap();
        path.display().to_string()
    };
    vec![
        ("LEVERET_CLUSTER_TLS_CERTFILE", write("certificate", certificate.pem())),
        ("LEVERET_CLUSTER_TLS_KEYFILE", write("key", own.serialize_pem())),
        ("LEVERET_CLUSTER_TLS_CACERTFILE", write("authority", ca.pem())),
    ]
}

#[test]
fn only_nodes_with_certificates_from_the_same_ca_can_join() {
    let folder = Folder::new("cluster-tls");
    let ours = files(&folder, "ours", "127.0.0.1");
    let Some(first) = Node::with(1, SECRET, &ours) else { return };
    let second = Node::with(2, SECRET, &ours).unwrap();
    first.cluster_ok(&["init"]);
    let seed = first.address.to_string();
    let third = Node::with(3, SECRET, &ours).unwrap();
    second.cluster_ok(&["join", &seed]);
    third.cluster_ok(&["join", &seed]);
    first.leader(3);
    first.declare("of-1");
    second.wait_for_queue("of-1");
    // Management requests between nodes also work over TLS.
    assert_eq!(second.http().get("/api/queues/%2f/of-1")["node"], "rabbit@n1");
    let plain = Node::with(4, SECRET, &[]).unwrap();
    let refused = plain.cluster_err(&["join", &seed]);
    assert!(refused.contains("no node answers at"), "{refused}");
    let theirs = Node::with(5, SECRET, &files(&folder, "theirs", "127.0.0.1")).unwrap();
    let refused = theirs.cluster_err(&["join", &seed]);
    assert!(refused.contains("see cluster.tls on both"), "{refused}");
}

#[test]
fn replaced_certificates_apply_in_both_directions() {
    let folder = Folder::new("cluster-tls-reload");
    let settings = files(&folder, "ours", "127.0.0.1");
    let Some(first) = Node::with(1, SECRET, &settings) else { return };
    first.cluster_ok(&["init"]);
    first.leader(1);
    // The same paths now hold the files of a new CA.
    let second = Node::with(2, SECRET, &files(&folder, "ours", "127.0.0.1")).unwrap();
    let seed = first.address.to_string();
    let joins = || second.cluster(&["join", &seed]).status.success();
    eventually("the running node knows the new CA", TIMEOUT, || joins().then_some(()));
    first.declare("after");
    second.wait_for_queue("after");
}

#[test]
fn incomplete_tls_configuration_names_the_missing_key() {
    let folder = Folder::new("cluster-tls-half");
    let half = files(&folder, "ours", "127.0.0.1");
    let mut options = leveret_tests::Options::default()
        .set("LEVERET_CLUSTER_LISTEN", "127.0.0.1:0")
        .set("LEVERET_CLUSTER_SECRET", SECRET);
    for (key, value) in &half[..2] {
        options = options.set(key, value);
    }
    if !leveret_tests::Broker::may_start() {
        return;
    }
    let (_, log) = leveret_tests::Broker::try_launch(&options).unwrap_err();
    assert!(log.contains("cluster.tls.cacertfile is not set"), "{log}");
}
