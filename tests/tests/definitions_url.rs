//! Tests the import of definitions from a URL, against servers on loopback.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::fs;
use std::net::TcpListener;

use leveret_tests::{Broker, Folder, Management, Options, web_server, web_server_with};

use crate::tls::Certificates;

const DOCUMENT: &str = r#"{"vhosts": [{"name": "fetched"}],
    "users": [{"name": "guest", "password": "guest", "tags": "administrator"}]}"#;

#[test]
fn definitions_are_fetched_from_a_verified_server_with_a_login_and_a_certificate() {
    let (folder, certificates) = (Folder::new("defs-url"), Certificates::new("defs-url"));
    let server = web_server_with(Some(certificates.server("localhost")), |request| {
        // The header has `me:s3cret`, in lower case.
        let is_known = request.head.contains("basic bwu6cznjcmv0");
        (if is_known { 200 } else { 401 }, DOCUMENT.to_owned())
    });
    let (port, files) = (server.port(), certificates.dir.display());
    let untrusting = format!(
        "definitions.import_backend = https
         definitions.https.url = https://me:s3cret@localhost:{port}/d.json?key=s3cret
         definitions.tls.ciphers.1 = TLS_AES_128_GCM_SHA256
         definitions.tls.depth = 2
         definitions.tls.certfile = {files}/server.pem
         definitions.tls.keyfile = {files}/server.key\n"
    );
    let file = folder.path().join("rabbitmq.conf");
    fs::write(&file, format!("{untrusting}definitions.tls.cacertfile = {files}/ca.pem")).unwrap();
    let options = Options::default().set("RABBITMQ_CONFIG_FILE", &file);
    let Some(broker) = folder.broker(options) else { return };
    let vhosts = Management(broker.management()).get("/api/vhosts?columns=name");
    assert_eq!(vhosts, serde_json::json!([{"name": "fetched"}]));
    assert!(!broker.log().contains("s3cret"), "{}", broker.log());

    let other = Certificates::new("defs-url-other");
    let other = other.dir.display();
    fs::write(&file, format!("{untrusting}definitions.tls.cacertfile = {other}/ca.pem")).unwrap();
    let options = Options::default().set("RABBITMQ_CONFIG_FILE", &file);
    let (_, log) = Broker::try_launch(&options).unwrap_err();
    assert!(log.contains("cannot read definitions from https://"), "{log}");
    assert!(log.contains("certificate") && !log.contains("s3cret"), "{log}");
}

#[test]
fn failed_download_stops_the_start_with_its_reason() {
    if !Broker::may_start() {
        return;
    }
    let server = web_server(|request| match request.head.split(' ').nth(1) {
        Some("/document") => (200, DOCUMENT.to_owned()),
        Some("/page") => (200, "<html>".to_owned()),
        _ => (404, String::new()),
    });
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    for (url, timeout_ms, reason) in [
        (format!("http://{server}/missing"), "60000", "404 Not Found"),
        (format!("http://{server}/page"), "60000", "definitions in http://"),
        (format!("http://{server}/document"), "60000", "management.max_body_size"),
        (format!("http://{}/", silent.local_addr().unwrap()), "100", "timed out"),
        ("ftp://127.0.0.1/".to_owned(), "60000", "expected http://"),
    ] {
        let options = Options::default()
            .set("LEVERET_DEFINITIONS_URL", &url)
            .set("LEVERET_DEFINITIONS_TIMEOUT", timeout_ms)
            .set("LEVERET_MANAGEMENT_MAX_BODY_SIZE", "50");
        let (status, log) = Broker::try_launch(&options).unwrap_err();
        assert!(!status.success() && log.contains(reason), "{url}: {log}");
        assert!(log.contains("is not verified"), "{log}");
    }
}
