//! Tests the parsing and redaction of URIs, and TLS over loopback.

use std::path::PathBuf;
use std::time::Duration;

use leveret_model::view::LinkKind;
use proptest::prelude::*;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{RootCertStore, ServerConfig};

use super::dial::{PEM_BYTES_MAX, client_config, current_config};
use super::*;
use crate::testing::Harness;

fn endpoint(uri: &str) -> Endpoint {
    Endpoint::parse(uri).unwrap()
}

#[test]
fn uri_without_a_host_is_local_and_needs_a_password_to_name_a_user() {
    for (uri, identity, vhost, shown) in [
        ("amqp://", Identity::Owner, "/", "amqp://"),
        ("amqp:///", Identity::Owner, "/", "amqp:///"),
        ("amqp:///%2f?heartbeat=1", Identity::Owner, "/", "amqp:///%2f"),
        ("amqp:///v?heartbeat=x", Identity::Owner, "v", "amqp:///v"),
        ("amqp:///a@b", Identity::Owner, "a@b", "amqp:///a@b"),
        ("amqp://admin@/v", Identity::Owner, "v", "amqp:///v"),
        ("amqp://:@/v", Identity::Owner, "v", "amqp:///v"),
        ("AMQP://me:secret@/v%20w", Identity::Login, "v w", "AMQP:///v%20w"),
    ] {
        let parsed = endpoint(uri);
        assert!(parsed.address == Address::Local(identity), "{uri}");
        assert_eq!((parsed.vhost(), &*parsed.to_string()), (vhost, shown));
    }
    assert_eq!(endpoint("amqp://").with_default_vhost("v").vhost(), "v");
    assert_eq!(endpoint("amqp:///%2F").with_default_vhost("v").vhost(), "/");
    assert_eq!(Endpoint::downstream("/").to_string(), "amqp:///%2F");
}

#[test]
fn remote_uri_has_defaults_and_is_decoded() {
    for (uri, host, port, login, shown) in [
        ("amqp://there", "there", 5672, ("guest", "guest"), "amqp://there"),
        ("amqps://me@there", "there", 5671, ("me", "guest"), "amqps://there"),
        ("amqp://m%65:a%2Fb:c@d@h%6Fst:1/v", "host", 1, ("me", "a/b:c@d"), "amqp://h%6Fst:1/v"),
        ("amqp://me:@[::1]:7?password=a@b", "::1", 7, ("me", ""), "amqp://[::1]:7"),
    ] {
        let (parsed, is_tls) = (endpoint(uri), uri.starts_with("amqps"));
        assert!(parsed.address == Address::Remote { host: host.into(), port, is_tls }, "{uri}");
        assert_eq!((parsed.login(), &*format!("{parsed:?}")), (login, shown));
    }
}

#[test]
fn query_sets_the_options() {
    let parsed = endpoint(
        "amqps://h?heartbeat=3&heartbeat=4&connection_timeout=250&channel_max=1&frame_max=8192\
         &auth_mechanism=external&auth_mechanism=plain&verify=verify_none&depth=2&other\
         &server_name_indication=disable&cacertfile=%2Fca.pem",
    );
    let options = parsed.options();
    assert_eq!((options.heartbeat_seconds, options.channel_max, options.frame_max), (3, 1, 8192));
    assert_eq!(options.connect_timeout, Duration::from_millis(250));
    assert_eq!(parsed.mechanisms(), [Mechanism::External, Mechanism::Plain]);
    assert!(options.tls.skips_verification && options.tls.omits_sni);
    assert_eq!(options.tls.cacertfile, Some("/ca.pem".into()));
}

#[test]
fn malformed_uri_is_rejected_without_being_quoted() {
    for uri in [
        "me:secret@host",
        "secret://host",
        "amqp://me:secret",
        "amqp://me:secret@host:0",
        "amqp://me:secret@host:65536",
        "amqp://me:secret@:5672",
        "amqps://me:secret@",
        "amqp://me:secret%@host",
        "amqp://me:secret%ff@host",
        "amqp://me:1/secret@host",
        "amqp://me:1?secret@host",
        "amqp://me:1#secret@host",
        "amqp://me:secret@[::g]",
        "amqp://me:secret@[::1]5672",
        "amqp://me:secret@host//",
        "amqp:///me:secret@host",
        "amqp:///me:secret?password=@host",
        "amqp://me%3Asecret%40host",
        "amqp://host&password=secret",
        "amqp://host/v&password=secret",
        "amqps://host?keyfile=/key;password=secret",
        "amqp://host?heartbeat=secret",
        "amqp://host?verify=secret",
        "amqp://host?auth_mechanism=secret",
        &format!("amqp://host/{}", "secret".repeat(50)),
    ] {
        let error = Endpoint::parse(uri).unwrap_err().to_string();
        assert!(error.starts_with("invalid URI") && !error.contains("secret"), "{uri}: {error}");
    }
}

proptest! {
    #[test]
    fn unencoded_password_is_never_shown(before in "[1:/?#@%&=é\\[\\]]{0,4}", after in "[1:/?#@%]{0,4}") {
        let uri = format!("amqp://me:{before}secret{after}@host/v");
        let shown = format!("{:?}", Endpoint::parse(&uri));
        prop_assert!(!shown.contains("secret"), "{uri}: {shown}");
    }
}

#[test]
fn list_rotates_and_is_bounded() {
    let list =
        |n| ParameterValue::List((0..n).map(|i| (&*format!("amqp:///{i}")).into()).collect());
    let endpoints = Endpoints::parse(&list(3)).unwrap();
    let take = |n| endpoints.rotation().take(n).map(Endpoint::vhost).collect::<Vec<_>>();
    assert_eq!([take(1), take(9), take(2)], [vec!["0"], vec!["1", "2", "0"], vec!["1", "2"]]);
    assert!(Endpoints::parse(&list(URIS_MAX)).is_ok());
    assert!(Endpoints::parse(&list(0)).is_err() && Endpoints::parse(&list(URIS_MAX + 1)).is_err());
}

/// A directory that is removed when the test ends.
struct Files(PathBuf);

impl Files {
    fn new(name: &str) -> Self {
        let path = std::env::temp_dir().join(format!("leveret-{name}-{}", std::process::id()));
        std::fs::create_dir_all(&path).unwrap();
        Self(path)
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) -> String {
        std::fs::write(self.0.join(name), content).unwrap();
        self.0.join(name).display().to_string()
    }
}

impl Drop for Files {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

#[test]
fn unusable_pem_file_is_named_but_not_quoted() {
    let files = Files::new("link-pem");
    for (path, reason) in [
        (files.write("text", "-----BEGIN secret\n"), "no valid PEM certificate"),
        (files.write("large", vec![0; PEM_BYTES_MAX as usize + 1]), "not a regular file"),
        (files.0.display().to_string(), "not a regular file"),
        (files.0.join("absent").display().to_string(), "No such file"),
    ] {
        let parsed = endpoint(&format!("amqps://h?cacertfile={path}"));
        let error = client_config(&parsed.options.tls).unwrap_err().to_string();
        assert!(error.starts_with(&format!("cacertfile {path}: ")), "{error}");
        assert!(error.contains(reason) && !error.contains("secret"), "{error}");
    }
}

#[test]
fn reconnect_keeps_the_previous_files_while_the_new_ones_are_invalid() {
    let files = Files::new("link-renewal");
    let authority = rcgen::generate_simple_self_signed([]).unwrap().cert.pem();
    let path = files.write("ca", format!("\u{feff}{authority}"));
    let parsed = endpoint(&format!("amqps://h?cacertfile={path}"));
    let attempt = || current_config(&parsed.options.tls.clone()).unwrap();
    let first = attempt();
    files.write("ca", &authority[..100]);
    assert!(Arc::ptr_eq(&attempt(), &first));
    files.write("ca", &authority);
    assert!(!Arc::ptr_eq(&attempt(), &first));
}

#[tokio::test]
async fn tls_verifies_the_server_and_presents_an_encrypted_client_key() {
    let files = Files::new("link-tls");
    let [server, client] = ["broker.test", "client.test"]
        .map(|name| rcgen::generate_simple_self_signed([name.to_owned()]).unwrap());
    let (key, cipher) = (client.signing_key.serialize_der(), [7; 16]);
    let cipher = pkcs8::pkcs5::pbes2::Parameters::pbkdf2_sha256_aes128cbc(1, &[1; 64], &cipher);
    let key = pkcs8::PrivateKeyInfo::try_from(&key[..]).unwrap();
    let key = key.encrypt_with_params(cipher.unwrap(), "secret").unwrap();
    let key = pem::encode(&pem::Pem::new("ENCRYPTED PRIVATE KEY", key.as_bytes()));
    let (ca, key) = (files.write("ca", server.cert.pem()), files.write("key", key));
    let certificate = files.write("certificate", client.cert.pem());

    let (provider, mut roots) = (Arc::new(leveret_tls::ring_provider()), RootCertStore::empty());
    roots.add(client.cert.der().clone()).unwrap();
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone());
    let server_key = PrivatePkcs8KeyDer::from(server.signing_key.serialize_der());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(verifier.build().unwrap())
        .with_single_cert(vec![server.cert.der().clone()], server_key.into());
    let acceptor = TlsAcceptor::from(Arc::new(config.unwrap()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            if let Ok(mut stream) = acceptor.accept(listener.accept().await.unwrap().0).await {
                use tokio::io::AsyncWriteExt as _;
                stream.write_u8(1).await.unwrap();
                stream.flush().await.unwrap();
            }
        }
    });

    let harness = Harness::new(LinkKind::DynamicShovel);
    let name = "server_name_indication=broker.test";
    for (query, expected) in [
        (format!("password=secret&cacertfile={ca}&{name}"), ""),
        ("password=secret&verify=verify_none".into(), ""),
        (format!("password=secret&cacertfile={ca}"), "not valid for name"),
        (format!("password=secret&{name}"), "certificate"),
        ("password=wrong&verify=verify_none".into(), "no encrypted key that password decrypts"),
    ] {
        let uri = format!("amqps://{address}?certfile={certificate}&keyfile={key}&{query}");
        match endpoint(&uri).dial(&*harness.cx.host).await {
            Ok(mut stream) => {
                use tokio::io::AsyncReadExt as _;
                assert_eq!((stream.read_u8().await.unwrap(), expected), (1, ""), "{query}");
            }
            Err(error) => {
                assert!(!expected.is_empty() && error.to_string().contains(expected), "{error}");
            }
        }
    }
}
