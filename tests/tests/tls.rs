//! Tests TLS: the handshake, mutual TLS and certificate login (EXTERNAL). The tests generate all
//! certificates.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;

use leveret_tests::codec::REFUSAL;
use leveret_tests::node::{Node, SECRET, cluster_with};
use leveret_tests::series::metrics;
use leveret_tests::{
    Broker, Client, Closed, Login, Management, Options, Outgoing, TIMEOUT, eventually, leveret,
};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustix::process::Signal;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{ClientConfig, RootCertStore, ServerConfig};

/// A temporary directory with a CA and a server certificate for localhost. It also issues client
/// certificates.
pub(crate) struct Certificates {
    pub(crate) dir: PathBuf,
    authority: CertificateDer<'static>,
    issuer: Issuer<'static, KeyPair>,
    /// The names in the server's certificate.
    names: Vec<String>,
}

fn authority() -> (rcgen::Certificate, Issuer<'static, KeyPair>) {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, "Test authority");
    let certificate = params.self_signed(&key).unwrap();
    (certificate, Issuer::new(params, key))
}

impl Certificates {
    pub(crate) fn new(name: &str) -> Self {
        Self::with_names(name, &["localhost"])
    }

    /// Creates files that also serve cluster peers, which dial an address.
    pub(crate) fn for_nodes(name: &str) -> Self {
        Self::with_names(name, &["localhost", "127.0.0.1"])
    }

    fn with_names(name: &str, names: &[&str]) -> Self {
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        let dir = std::env::temp_dir().join(format!("leveret-tls-{}-{name}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        let (certificate, issuer) = authority();
        fs::write(dir.join("ca.pem"), certificate.pem()).unwrap();
        let this = Self { dir, authority: certificate.der().clone(), issuer, names };
        this.renew();
        this
    }

    /// Switches to a new CA for later certificates, and returns its PEM text.
    fn change_authority(&mut self) -> String {
        let (certificate, issuer) = authority();
        (self.authority, self.issuer) = (certificate.der().clone(), issuer);
        certificate.pem()
    }

    /// Replaces the server certificate and key files.
    fn renew(&self) {
        let (certificate, key) = self.issue("localhost", &self.names);
        fs::write(self.dir.join("server.pem"), certificate.pem()).unwrap();
        fs::write(self.dir.join("server.key"), key.serialize_pem()).unwrap();
    }

    fn issue(&self, common_name: &str, names: &[String]) -> (rcgen::Certificate, KeyPair) {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(names).unwrap();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, common_name);
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        (certificate, key)
    }

    pub(crate) fn options(&self) -> Options {
        let options = Options { tls: true, ..Options::default() };
        options
            .set("LEVERET_TLS_CERTFILE", self.dir.join("server.pem"))
            .set("LEVERET_TLS_KEYFILE", self.dir.join("server.key"))
    }

    /// Returns the settings of a cluster node that uses the files for clients and for peers.
    pub(crate) fn node_settings(&self) -> Vec<(&'static str, String)> {
        let path = |file: &str| self.dir.join(file).display().to_string();
        vec![
            ("LEVERET_TLS_CERTFILE", path("server.pem")),
            ("LEVERET_TLS_KEYFILE", path("server.key")),
            ("LEVERET_CLUSTER_TLS_CERTFILE", path("server.pem")),
            ("LEVERET_CLUSTER_TLS_KEYFILE", path("server.key")),
            ("LEVERET_CLUSTER_TLS_CACERTFILE", path("ca.pem")),
        ]
    }

    pub(crate) fn mutual(&self) -> Options {
        self.options()
            .set("LEVERET_TLS_CACERTFILE", self.dir.join("ca.pem"))
            .set("LEVERET_TLS_VERIFY", "verify_peer")
            .set("LEVERET_TLS_FAIL_IF_NO_PEER_CERT", "true")
            .set("LEVERET_TLS_CERT_LOGIN_FROM", "common_name")
    }

    /// Returns a client configuration, with a client certificate if `common_name` is given.
    fn client(&self, common_name: Option<&str>) -> Arc<ClientConfig> {
        self.client_with_names(common_name, &[])
    }

    fn client_with_names(&self, common_name: Option<&str>, names: &[String]) -> Arc<ClientConfig> {
        let mut roots = RootCertStore::empty();
        roots.add(self.authority.clone()).unwrap();
        let provider = Arc::new(leveret_tls::ring_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);
        let config = match common_name {
            None => builder.with_no_client_auth(),
            Some(name) => {
                let (certificate, key) = self.issue(name, names);
                let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
                builder.with_client_auth_cert(vec![certificate.der().clone()], key).unwrap()
            }
        };
        Arc::new(config)
    }

    /// Returns the configuration of a mock server named `host`, which demands client certificates.
    pub(crate) fn server(&self, host: &str) -> Arc<ServerConfig> {
        let mut roots = RootCertStore::empty();
        roots.add(self.authority.clone()).unwrap();
        let provider = Arc::new(leveret_tls::ring_provider());
        let verifier =
            WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider));
        let (certificate, key) = self.issue(host, &[host.to_owned()]);
        let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_client_cert_verifier(verifier.build().unwrap())
            .with_single_cert(vec![certificate.der().clone()], key);
        Arc::new(config.unwrap())
    }

    /// Logs in with a certificate for `name`, and returns the reply code of a refusal.
    pub(crate) fn external_refusal(&self, broker: &Broker, name: &str) -> Option<u16> {
        let external = Login { mechanism: "EXTERNAL", response: Vec::new(), ..Login::default() };
        let mut client = Client::raw_tls(broker.amqp_tls(), self.client(Some(name))).unwrap();
        client.try_log_in(&external).err().map(|closed| closed.code)
    }
}

impl Drop for Certificates {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.dir);
    }
}

/// Connects over TLS and logs in.
fn log_in(broker: &Broker, config: Arc<ClientConfig>, login: &Login) -> Client {
    let mut client = Client::raw_tls(broker.amqp_tls(), config).unwrap();
    client.try_log_in(login).unwrap();
    client
}

/// Asserts that the broker refuses the client before any AMQP method.
fn expect_refusal(broker: &Broker, config: Arc<ClientConfig>) {
    // In TLS 1.3, the client can finish its handshake before the broker has checked its
    // certificate.
    if let Ok(mut client) = Client::raw_tls(broker.amqp_tls(), config) {
        // The socket may be closed already.
        let _ = client.try_send_bytes(&REFUSAL);
        client.expect_silent_end(TIMEOUT);
    }
}

/// Publishes and consumes bodies of several sizes.
fn exchange(mut client: Client) {
    client.open(1);
    client.confirms(1);
    let queue = client.declare_exclusive(1);
    client.consume(1, &queue, "", true);
    for size in [0, 1, 16_384, 16_385, 1_000_000] {
        let body: Vec<u8> = (0..size).map(|i: u32| (i % 251) as u8).collect();
        client.publish(1, &Outgoing::new("", &queue, body.clone()));
        assert!(client.next_message(1).body == body, "{size} bytes");
        assert!(client.next_confirm(1).2);
    }
    client.close();
}

#[test]
fn messages_pass_over_tls() {
    let certificates = Certificates::new("plain");
    let Some(broker) = Broker::own(&certificates.options()) else { return };
    let config = certificates.client(None);
    exchange(log_in(&broker, config, &Login::default()));
    // The plain listener still works.
    let _ = Client::connect(&broker);
}

#[test]
fn plaintext_client_on_the_tls_port_does_not_affect_others() {
    let certificates = Certificates::new("confused");
    let Some(broker) = Broker::own(&certificates.options()) else { return };
    let mut confused = Client::raw(broker.amqp_tls());
    confused.send_bytes(&REFUSAL);
    let mut unfinished = Client::raw(broker.amqp_tls());
    unfinished.send_bytes(&[0x16, 3, 1, 0, 200, 1]);
    exchange(log_in(&broker, certificates.client(None), &Login::default()));
}

#[test]
fn client_without_certificate_is_refused_where_one_is_demanded() {
    let certificates = Certificates::new("demanded");
    let Some(broker) = Broker::own(&certificates.mutual()) else { return };
    let config = certificates.client(None);
    expect_refusal(&broker, config);
    let config = certificates.client(Some("guest"));
    exchange(log_in(&broker, config, &Login::default()));
}

#[test]
fn certificate_of_another_authority_is_refused() {
    let certificates = Certificates::new("ours");
    let others = Certificates::new("theirs");
    let Some(broker) = Broker::own(&certificates.mutual()) else { return };
    let (foreign, key) = others.issue("guest", &[]);
    let mut roots = RootCertStore::empty();
    roots.add(certificates.authority.clone()).unwrap();
    let provider = Arc::new(leveret_tls::ring_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_client_auth_cert(
            vec![foreign.der().clone()],
            PrivateKeyDer::try_from(key.serialize_der()).unwrap(),
        )
        .unwrap();
    expect_refusal(&broker, Arc::new(config));
}

#[test]
fn certificate_is_the_login_with_external() {
    let certificates = Certificates::new("external");
    let Some(broker) = Broker::own(&certificates.mutual()) else { return };
    let management = Management(broker.management());
    let external = Login { mechanism: "EXTERNAL", response: Vec::new(), ..Login::default() };
    let user = r#"{"password_hash":"","tags":""}"#;
    assert!(management.request("PUT", "/api/users/robot", user).0 < 300);
    let permission = r#"{"configure":".*","write":".*","read":".*"}"#;
    assert!(management.request("PUT", "/api/permissions/%2f/robot", permission).0 < 300);
    let config = certificates.client(Some("robot"));
    exchange(log_in(&broker, config, &external));

    // A valid certificate for an unknown user.
    let config = certificates.client(Some("nobody"));
    let mut client = Client::raw_tls(broker.amqp_tls(), config).unwrap();
    let refused = client.try_log_in(&external).unwrap_err();
    let text = "ACCESS_REFUSED - Login was refused using authentication mechanism EXTERNAL. For \
                details see the broker logfile.";
    assert_eq!(refused, Closed { channel: 0, code: 403, text: text.to_owned() });
}

#[test]
fn renewed_certificate_is_served_after_sighup() {
    let mut certificates = Certificates::new("renewed");
    let Some(broker) = Broker::own(&certificates.options()) else { return };
    let old = certificates.client(None);
    exchange(log_in(&broker, Arc::clone(&old), &Login::default()));
    // An invalid key file is rejected, and the old certificate stays in use.
    fs::write(certificates.dir.join("server.key"), "no key").unwrap();
    broker.signal(Signal::HUP);
    let logged = |text: &str| broker.log().contains(text).then_some(());
    eventually("the reload is rejected", TIMEOUT, || logged("nothing has been changed"));
    exchange(log_in(&broker, Arc::clone(&old), &Login::default()));

    certificates.change_authority();
    certificates.renew();
    broker.signal(Signal::HUP);
    eventually("the files are read", TIMEOUT, || logged("certificates were read again"));
    exchange(log_in(&broker, certificates.client(None), &Login::default()));
    let stale = Client::raw_tls(broker.amqp_tls(), old);
    assert!(stale.is_err(), "a client that trusts only the old CA must fail");
}

#[test]
fn eval_applies_renewed_certificates_or_names_the_invalid_file() {
    let mut certificates = Certificates::for_nodes("eval");
    let Some(node) = Node::with(1, SECRET, &certificates.node_settings()) else { return };
    let clear = || node.ctl(&["eval", "ssl:clear_pem_cache()."]);
    fs::write(certificates.dir.join("server.key"), "no key").unwrap();
    assert!(String::from_utf8_lossy(&clear().stderr).contains("server.key"));
    certificates.change_authority();
    certificates.renew();
    assert_eq!(clear().stdout, b"ok\n");
    exchange(log_in(node.broker(), certificates.client(None), &Login::default()));
}

#[test]
fn expired_certificate_does_not_replace_a_valid_one() {
    let certificates = Certificates::for_nodes("expired");
    let Some(node) = Node::with(1, SECRET, &certificates.node_settings()) else { return };
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(certificates.names.clone()).unwrap();
    params.not_after = rcgen::date_time_ymd(2001, 1, 1);
    let expired = params.signed_by(&key, &certificates.issuer).unwrap();
    fs::write(certificates.dir.join("server.pem"), expired.pem()).unwrap();
    fs::write(certificates.dir.join("server.key"), key.serialize_pem()).unwrap();
    eventually("the listener and the peer port refuse it", TIMEOUT, || {
        // Without peers, only a scrape looks at the files of the peer port.
        drop(metrics(node.broker(), "/metrics"));
        (node.broker().log().matches("has expired; the previous").count() >= 2).then_some(())
    });
    exchange(log_in(node.broker(), certificates.client(None), &Login::default()));
}

#[test]
fn three_nodes_change_their_ca_under_clients_without_a_signal() {
    let mut certificates = Certificates::for_nodes("rotation");
    let Some(mut nodes) = cluster_with(&certificates.node_settings()) else { return };
    let (ca_file, old_only) = (certificates.dir.join("ca.pem"), certificates.client(None));
    let connect = |node: &Node, config: &Arc<ClientConfig>| {
        log_in(node.broker(), Arc::clone(config), &Login::default())
    };
    let held: Vec<_> = nodes.iter().map(|node| connect(node, &old_only)).collect();

    // A certificate without its key is not used.
    let (certificate, _) = certificates.issue("localhost", &["localhost".to_owned()]);
    fs::write(certificates.dir.join("server.pem"), certificate.pem()).unwrap();
    for node in &nodes {
        eventually("the mismatch is logged", TIMEOUT, || {
            drop(connect(node, &old_only));
            node.broker().log().contains("previous certificates and keys stay").then_some(())
        });
    }

    let mut roots = RootCertStore::empty();
    roots.add(certificates.authority.clone()).unwrap();
    let old_ca = fs::read_to_string(&ca_file).unwrap();
    let new_ca = certificates.change_authority();
    roots.add(certificates.authority.clone()).unwrap();
    let mut both = ClientConfig::builder_with_provider(Arc::clone(old_only.crypto_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    both.resumption = Resumption::disabled();
    let both = Arc::new(both);
    fs::write(&ca_file, format!("\u{feff}{new_ca}{old_ca}")).unwrap();
    certificates.renew();
    for node in &nodes {
        eventually("the new certificate is served", TIMEOUT, || {
            drop(connect(node, &both));
            Client::raw_tls(node.broker().amqp_tls(), certificates.client(None)).ok()
        });
    }
    held.into_iter().for_each(exchange);

    // A restarted node has only the new files, and the others accept it.
    fs::write(&ca_file, new_ca).unwrap();
    nodes[2].kill();
    nodes[2].start().unwrap();
    nodes[2].declare("after");
    nodes[0].wait_for_queue("after");
}

#[test]
fn ctl_over_https_needs_the_ca_or_insecure() {
    let certificates = Certificates::new("managed");
    let options = certificates.options().set("LEVERET_MANAGEMENT_TLS_LISTEN", "127.0.0.1:0");
    let Some(broker) = Broker::own(&options) else { return };
    let overview = Management(broker.management()).get("/api/overview");
    let mut listeners = overview["listeners"].as_array().unwrap().iter();
    let port = &listeners.find(|listener| listener["protocol"] == "https").unwrap()["port"];
    let url = format!("https://guest:guest@localhost:{port}");
    let pings = |trust: &[&str]| {
        let mut ctl = Command::new(leveret());
        ctl.args(["ctl", "--url", &url, "ping"]).args(trust).output().unwrap().status.success()
    };
    let authority = certificates.dir.join("ca.pem");
    assert!(pings(&["--tls-ca-cert-file", authority.to_str().unwrap()]));
    assert!(pings(&["--insecure"]));
    assert!(!pings(&["--tls-ca-cert-file", "/nonexistent"]));
    let other = Certificates::new("managed-other");
    assert!(!pings(&["--tls-ca-cert-file", other.dir.join("ca.pem").to_str().unwrap()]));
}

#[test]
fn external_is_not_offered_without_tls() {
    let certificates = Certificates::new("offer");
    let Some(broker) = Broker::own(&certificates.mutual()) else { return };
    let start = Client::raw(broker.amqp()).greet();
    let mechanisms = start.mechanisms.to_string();
    let offered: Vec<_> = mechanisms.split(' ').collect();
    assert!(offered.contains(&"PLAIN") && !offered.contains(&"EXTERNAL"), "{offered:?}");
}

#[test]
fn subject_alternative_name_is_the_login_if_configured() {
    let certificates = Certificates::new("san");
    let options = certificates.mutual().set("LEVERET_AMQP_CERT_LOGIN_SAN_TYPE", "dns");
    let Some(broker) = Broker::own(&options) else { return };
    let external = Login { mechanism: "EXTERNAL", response: Vec::new(), ..Login::default() };
    let named = certificates.client_with_names(Some("unknown"), &["guest".to_owned()]);
    log_in(&broker, named, &external).close();
    let misnamed = certificates.client_with_names(Some("guest"), &["unknown".to_owned()]);
    let mut client = Client::raw_tls(broker.amqp_tls(), misnamed).unwrap();
    assert_eq!(client.try_log_in(&external).unwrap_err().code, 403);
}
