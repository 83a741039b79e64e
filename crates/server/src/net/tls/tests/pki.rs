//! Connects the holders of certificates to an AMQP TLS listener.

use super::*;
use leveret_config::Config;
pub(super) use leveret_tls::testing::{Holder, ca, expired, leaf, list_of, pem_of};
use tokio_rustls::rustls::SupportedProtocolVersion;
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};

/// The configuration of a listener that demands client certificates, with its files and root CA.
pub(super) struct Listener {
    files: Files,
    pub(super) root: Holder,
    pub(super) config: Config,
}

impl Listener {
    pub(super) fn new(name: &str) -> Self {
        let files = Files::new(name);
        let mut config = Config { tls: files.mutual(true), ..Config::default() };
        config.amqp.tls_listen = vec!["127.0.0.1:0".to_owned()];
        let this = Self { files, root: Holder::root(), config };
        this.trust(&[&this.root]);
        this.present(&this.root.issue(leaf("localhost")));
        this
    }

    pub(super) fn write(&self, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
        let path = self.files.dir.join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, content).unwrap();
        path
    }

    pub(super) fn trust(&self, authorities: &[&Holder]) {
        self.write("ca.pem", pem_of(authorities));
    }

    pub(super) fn present(&self, server: &Holder) {
        self.write("server.pem", pem_of(&[server]));
        self.write("server.key", server.key.serialize_pem());
    }

    pub(super) fn acceptor(&self) -> Acceptor {
        listener_acceptor(TlsService::Amqp.settings(&self.config)).unwrap()
    }

    pub(super) fn load_error(&self) -> String {
        Acceptors::load(&self.config).map(drop).unwrap_err().to_string()
    }

    /// Returns a client that trusts only the root, and presents `chain` if it is not empty.
    pub(super) fn client(
        &self,
        chain: &[&Holder],
        version: &'static SupportedProtocolVersion,
    ) -> TlsConnector {
        let mut roots = RootCertStore::empty();
        roots.add(self.root.der.clone()).unwrap();
        let builder = ClientConfig::builder_with_provider(Arc::new(provider()))
            .with_protocol_versions(&[version])
            .unwrap()
            .with_root_certificates(roots);
        let Some(own) = chain.first() else {
            return Arc::new(builder.with_no_client_auth()).into();
        };
        let key = PrivateKeyDer::try_from(own.key.serialize_der()).unwrap();
        let key = provider().key_provider.load_private_key(key).unwrap();
        let own = CertifiedKey::new(chain.iter().map(|one| one.der.clone()).collect(), key);
        Arc::new(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own)))).into()
    }

    /// Connects with each protocol version. Returns `ok`, or the server's error.
    pub(super) async fn outcome_of(&self, acceptor: &Acceptor, chain: &[&Holder]) -> String {
        let mut outcomes = Vec::new();
        for version in rustls::ALL_VERSIONS {
            let session = handshake(acceptor.clone(), self.client(chain, version)).await;
            let error = session.err().map_or_else(|| "ok".to_owned(), |error| error.to_string());
            let error = error.trim_start_matches("invalid peer certificate: ");
            outcomes.push(error.split(':').next().unwrap().to_owned());
        }
        assert_eq!(outcomes[0], outcomes[1]);
        outcomes.remove(0)
    }

    pub(super) async fn outcome(&self, chain: &[&Holder]) -> String {
        self.outcome_of(&self.acceptor(), chain).await
    }
}
