//! Tests revocation lists from files, directories and distribution points.

use super::pki::{Holder, Listener, ca, leaf, list_of};
use super::*;
use leveret_tls::ClientVerifier;
use leveret_tls::revocation::{LIST_BYTES_MAX, REFRESH_SECONDS};
use parking_lot::Mutex;
use rcgen::{CrlDistributionPoint, CrlIssuingDistributionPoint, date_time_ymd};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::server::danger::ClientCertVerifier as _;

const UNKNOWN: &str = "UnknownRevocationStatus";

/// Returns a listener that reads the directory `lists`.
fn checking(name: &str, crl_check: CrlCheck) -> Listener {
    let mut listener = Listener::new(name);
    let unrelated = listener.write("lists/README", "not a list");
    listener.config.amqp.tls.crl_check = crl_check;
    listener.config.amqp.tls.crl_sources = vec![unrelated.parent().unwrap().display().to_string()];
    listener
}

#[tokio::test]
async fn changed_files_count_from_the_next_handshake() {
    let listener = checking("crl-files", CrlCheck::Peer);
    let (root, acceptor) = (&listener.root, listener.acceptor());
    let (good, bad) = (root.issue(leaf("good")), root.issue_version_1(leaf("bad")));
    assert_eq!(listener.outcome_of(&acceptor, &[&good]).await, UNKNOWN);
    listener.write("lists/0a1b.r0", root.sign_list(&list_of(&[])));
    assert_eq!(listener.outcome_of(&acceptor, &[&bad]).await, "ok");
    let version_1 = root.sign_as_version_1(&root.sign_list(&list_of(&[&bad])));
    listener.write("lists/second.pem", pem::encode(&pem::Pem::new("X509 CRL", version_1)));
    assert_eq!(listener.outcome_of(&acceptor, &[&bad]).await, "Revoked");
    assert_eq!(listener.outcome_of(&acceptor, &[&good]).await, "ok");
}

#[tokio::test]
async fn forged_outdated_or_foreign_list_vouches_for_nobody() {
    let mut listener = checking("crl-unknown", CrlCheck::Chain);
    let (good, bad) = (listener.root.issue(leaf("good")), listener.root.issue(leaf("bad")));
    listener.write("lists/forged.crl", Holder::root().sign_list(&list_of(&[&good])));
    let mut outdated = list_of(&[&bad]);
    outdated.next_update = date_time_ymd(2001, 1, 1);
    listener.write("lists/outdated.crl", listener.root.sign_list(&outdated));
    let mut partition = list_of(&[]);
    let distribution_point = CrlDistributionPoint { uris: vec!["urn:other".to_owned()] };
    partition.issuing_distribution_point =
        Some(CrlIssuingDistributionPoint { distribution_point, scope: None });
    listener.write("lists/partition.crl", listener.root.sign_list(&partition));
    assert_eq!(listener.outcome(&[&good]).await, UNKNOWN);
    listener.config.amqp.tls.crl_check = CrlCheck::BestEffort;
    assert_eq!(listener.outcome(&[&good]).await, "ok");
    assert_eq!(listener.outcome(&[&bad]).await, "Revoked");
}

#[tokio::test]
async fn revoked_intermediate_rejects_its_clients_unless_only_the_peer_is_checked() {
    let mut listener = checking("crl-chain", CrlCheck::Chain);
    let between = listener.root.issue(ca("between"));
    let client = between.issue(leaf("a"));
    listener.trust(&[&between, &listener.root]);
    listener.write("lists/between.crl", between.sign_list(&list_of(&[])));
    assert_eq!(listener.outcome(&[&client]).await, UNKNOWN);
    listener.write("lists/root.crl", listener.root.sign_list(&list_of(&[])));
    assert_eq!(listener.outcome(&[&client]).await, "ok");
    listener.write("lists/root.crl", listener.root.sign_list(&list_of(&[&between])));
    assert_eq!(listener.outcome(&[&client]).await, "Revoked");
    listener.config.amqp.tls.crl_check = CrlCheck::Peer;
    assert_eq!(listener.outcome(&[&client]).await, "ok");
}

#[tokio::test]
async fn unusable_file_stops_the_start_and_rejects_clients_even_with_best_effort() {
    let mut listener = checking("crl-damaged", CrlCheck::BestEffort);
    let (client, acceptor) = (listener.root.issue(leaf("a")), listener.acceptor());
    let path = listener.write("lists/root.crl", "damaged");
    assert_eq!(listener.outcome_of(&acceptor, &[&client]).await, UNKNOWN);
    assert!(listener.load_error().starts_with("amqp.tls.crl_sources: cannot read revocation"));
    std::fs::File::create(&path).unwrap().set_len(LIST_BYTES_MAX as u64 + 1).unwrap();
    assert!(listener.load_error().contains("larger than"));
    listener.config.amqp.tls.crl_sources = vec![path.with_extension("gone").display().to_string()];
    assert!(listener.load_error().contains("root.gone"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn distribution_point_is_downloaded_again_after_the_refresh_interval() {
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/root.crl", socket.local_addr().unwrap());
    let served = Arc::new(Mutex::new((Vec::new(), 0)));
    let state = Arc::clone(&served);
    let router = axum::Router::new().fallback(move || {
        let mut state = state.lock();
        state.1 += 1;
        std::future::ready(state.0.clone())
    });
    let (_closing, closed) = watch::channel(false);
    tokio::spawn(crate::net::http::run(socket, None, router, closed));

    let mut listener = Listener::new("crl-http");
    listener.config.amqp.tls.crl_check = CrlCheck::Peer;
    listener.config.amqp.tls.crl_timeout = 60_000;
    let mut params = leaf("a");
    params.crl_distribution_points = vec![CrlDistributionPoint { uris: vec![url] }];
    let (root, settings) = (&listener.root, TlsService::Amqp.settings(&listener.config));
    let verifier = ClientVerifier::new(verification(settings), vec![root.der.clone()]).unwrap();
    let outcome = |holder: &Holder, n_intervals: u64| {
        let seconds = 2_000_000_000 + n_intervals * (60 + REFRESH_SECONDS);
        let now = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        let verified = verifier.verify_client_cert(&holder.der, &[], now);
        verified.map_or_else(|error| error.to_string(), |_| "ok".to_owned())
    };
    assert!(outcome(&Holder::root().issue(params.clone()), 0).ends_with("BadSignature"));
    assert_eq!(served.lock().1, 0, "an untrusted certificate causes no request");
    let client = root.issue(params);
    assert!(outcome(&client, 0).ends_with(UNKNOWN));
    served.lock().0 = root.sign_list(&list_of(&[]));
    assert_eq!(outcome(&client, 1), "ok");
    served.lock().0.clear();
    assert_eq!(outcome(&client, 2), "ok", "a failed download keeps the previous list");
    served.lock().0 = root.sign_list(&list_of(&[&client]));
    assert_eq!(outcome(&client, 2), "ok");
    assert!(outcome(&client, 3).ends_with("Revoked"));
    assert_eq!(served.lock().1, 4);
}
