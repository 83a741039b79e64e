//! Tests the TLS keys of `rabbitmq.conf` and the TLS variables of RabbitMQ's image.

use crate::testing::load;
use crate::tls::TlsService;
use crate::{Config, CrlCheck, Flags, SanLogin, SanType};
use std::sync::atomic::{AtomicU32, Ordering};

const AMQP: &str = "listeners.ssl.1 = 5671\nssl_options.certfile = /amqp.pem
ssl_options.keyfile = /amqp.key\nssl_options.cacertfile = /ca.pem\n";

const IMAGE: [(&str, &str); 3] = [
    ("RABBITMQ_SSL_CACERTFILE", "/ca.pem"),
    ("RABBITMQ_SSL_CERTFILE", "/amqp.pem"),
    ("RABBITMQ_SSL_KEY_FILE", "/amqp.key"),
];

fn read(text: &str, variables: &[(&str, &str)]) -> Result<Config, String> {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let n = NEXT.fetch_add(1, Ordering::Relaxed);
    let dir = std::env::temp_dir().join(format!("leveret-{}-tls-keys-{n}", std::process::id()));
    std::fs::create_dir_all(&dir).unwrap();
    let file = dir.join("rabbitmq.conf");
    std::fs::write(&file, text).unwrap();
    let variables = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    let loaded = load(Some(&file), variables, &Flags::default(), None);
    std::fs::remove_dir_all(dir).unwrap();
    let loaded = loaded.map_err(|error| error.to_string())?;
    assert_eq!(loaded.warnings, [""; 0]);
    Ok(loaded.config)
}

/// Returns each listener's certificate, and whether client certificates are required or optional.
fn summary(config: &Config) -> [String; 3] {
    TlsService::ALL.map(|service| {
        let settings = service.settings(config);
        let clients = match (settings.verifies_peer(), settings.requires_certificate()) {
            _ if !service.is_enabled(config) => return "off".to_owned(),
            (true, true) => "required",
            (true, false) => "optional",
            (false, _) => "ignored",
        };
        format!("{} {clients}", settings.certfile().unwrap().path.display())
    })
}

#[test]
fn listeners_do_not_inherit_each_others_verification() {
    let text = format!(
        "{AMQP}ssl_options.verify = verify_peer\nmanagement.ssl.port = 1
management.ssl.certfile = /web.pem\nprometheus.ssl.port = 2\nprometheus.ssl.verify = verify_peer
prometheus.ssl.fail_if_no_peer_cert = false"
    );
    let config = read(&text, &[]).unwrap();
    assert_eq!(summary(&config), ["/amqp.pem required", "/web.pem ignored", "/amqp.pem optional"]);
}

#[test]
fn certificate_without_a_keyfile_does_not_get_the_key_of_another_listener() {
    let text = "listeners.ssl.1 = 5671\nssl_options.certfile = /both.pem
management.ssl.certfile = /web.pem\nmanagement.ssl.keyfile = /web.key";
    let config = read(text, &[]).unwrap();
    let key = |service: TlsService| service.settings(&config).keyfile().unwrap().path.to_owned();
    assert_eq!(key(TlsService::Amqp).to_str(), Some("/both.pem"));
    assert_eq!(key(TlsService::Management).to_str(), Some("/web.key"));
}

#[test]
fn older_management_keys_configure_the_https_listener() {
    let text = "management.listener.port = 1\nmanagement.listener.ssl = true
management.listener.ssl_opts.certfile = /web.pem\nmanagement.listener.ssl_opts.cacertfile = /ca.pem
management.listener.ssl_opts.verify = verify_peer\nmanagement.listener.ssl_opts.crl_check = peer";
    let config = read(text, &[]).unwrap();
    assert_eq!(summary(&config), ["off", "/web.pem required", "off"]);
    assert_eq!(config.management.tls.crl_check, CrlCheck::Peer);
}

#[test]
fn tls_keys_without_a_port_leave_no_plain_listener() {
    for (key, address) in [
        ("management.ssl.verify = verify_peer", "*:15671"),
        ("management.listener.ssl = true", "*:15672"),
    ] {
        let management = read(&format!("{AMQP}{key}"), &[]).unwrap().management;
        assert_eq!((management.listen, management.tls_listen), (vec![], vec![address.to_owned()]));
    }
}

#[test]
fn shared_section_applies_to_every_listener() {
    let text = format!("{AMQP}management.ssl.port = 1\nprometheus.ssl.port = 2");
    let config = read(&text, &[("LEVERET_TLS_VERIFY", "verify_peer")]).unwrap();
    assert_eq!(summary(&config), ["/amqp.pem optional"; 3]);
}

#[test]
fn lists_are_in_numeric_order_and_passwords_are_masked() {
    let text = format!(
        "{AMQP}ssl_options.ciphers.10 = TLS_AES_128_GCM_SHA256\nssl_options.ciphers.9 = RC4-MD5
ssl_options.crl_check = true\nssl_options.crl_sources.0 = dir\nssl_options.crl_sources.0.path = /crl
ssl_options.crl_sources.1 = http\nssl_options.crl_sources.1.timeout = 900\nssl_options.depth = 2
ssl_options.password = 271828\nmanagement.ssl.password = 271828\nprometheus.ssl.password = 271828"
    );
    let config = read(&text, &[]).unwrap();
    let tls = &config.amqp.tls;
    assert_eq!(tls.ciphers, ["RC4-MD5", "TLS_AES_128_GCM_SHA256"]);
    assert_eq!(tls.crl_sources, ["/crl", "http"]);
    assert_eq!((tls.crl_check, tls.crl_timeout, tls.depth), (CrlCheck::Chain, 900, 2));
    assert_eq!(tls.password.0, "271828");
    let shown = format!("{config:?}{}", toml::to_string(&config.without_secrets()).unwrap());
    assert!(!shown.contains("271828"), "{shown}");
}

#[test]
fn settings_that_cannot_take_effect_stop_the_start() {
    for (line, named) in [
        ("ssl_options.crl_check = yes", "expected true, false, peer or best_effort"),
        ("ssl_options.depth = 256", "rabbitmq.conf:5"),
        (
            "management.ssl.port = 1\nmanagement.ssl.fail_if_no_peer_cert = true",
            "management.ssl.verify",
        ),
    ] {
        let error = read(&format!("{AMQP}{line}"), &[]).unwrap_err();
        assert!(error.contains(named), "{line}: {error}");
    }
}

#[test]
fn alternative_name_is_the_login_only_if_selected() {
    let login = |text: &str| read(text, &[]).unwrap().amqp.cert_login_san;
    assert_eq!(login("ssl_cert_login_san_type = uri").kind, None);
    assert_eq!(login("ssl_cert_login_from = subject_alt_name").kind, Some(SanType::Dns));
    let text = "ssl_cert_login_san_type = other_name\nssl_cert_login_san_index = 2
ssl_cert_login_from = subject_alternative_name";
    assert_eq!(login(text), SanLogin { kind: Some(SanType::OtherName), index: 2 });
}

#[test]
fn image_variables_demand_certificates_for_amqp_only() {
    let with = |more: &[(&str, &str)]| summary(&read("", &[&IMAGE, more].concat()).unwrap());
    assert_eq!(with(&[]), ["/amqp.pem required", "/amqp.pem ignored", "off"]);
    assert_eq!(with(&[("RABBITMQ_SSL_FAIL_IF_NO_PEER_CERT", "No")])[0], "/amqp.pem optional");
    assert_eq!(with(&[("RABBITMQ_SSL_VERIFY", "verify_none")])[0], "/amqp.pem ignored");
    let mut web = vec![
        ("RABBITMQ_MANAGEMENT_SSL_CERTFILE", "/web.pem"),
        ("RABBITMQ_MANAGEMENT_SSL_VERIFY", "verify_peer"),
    ];
    assert_eq!(with(&web)[1], "/web.pem optional");
    web.push(("RABBITMQ_MANAGEMENT_SSL_FAIL_IF_NO_PEER_CERT", "true"));
    assert_eq!(with(&web)[1], "/web.pem required");
    assert!(read("", &IMAGE).unwrap().management.listen.is_empty());
    assert_eq!(read("management.tcp.port = 1", &IMAGE).unwrap().management.listen, ["*:1"]);
    let without_ca = read("", &IMAGE[1..]).unwrap();
    assert_eq!(summary(&without_ca), ["/amqp.pem ignored", "off", "off"]);
}
