//! Mutual TLS 1.3 for connections between nodes.

use crate::config::ClusterTls;
use crate::net::tls::{TlsError, certificates, private_key};
use leveret_cluster::transport::{BoxFuture, Stream, TlsWrapper};
use std::io;
use std::path::Path;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{ClientConfig, RootCertStore, ServerConfig, crypto, version};
use tokio_rustls::{TlsAcceptor, TlsConnector};

const CERT: &str = "cluster.tls.certfile";
const KEY: &str = "cluster.tls.keyfile";
const CA: &str = "cluster.tls.cacertfile";

/// The connector and acceptor for peer connections.
pub(super) struct MutualTls {
    connector: TlsConnector,
    acceptor: TlsAcceptor,
}

impl MutualTls {
    /// Loads the certificate, key and CA files.
    ///
    /// # Errors
    /// Names the first file that is missing or invalid.
    pub(super) fn new(tls: &ClusterTls) -> Result<Self, TlsError> {
        fn required<'a>(
            key: &'static str,
            file: &'a Option<std::path::PathBuf>,
        ) -> Result<&'a Path, TlsError> {
            file.as_deref().ok_or(TlsError::Unset(key))
        }
        let (certfile, keyfile) = (required(CERT, &tls.certfile)?, required(KEY, &tls.keyfile)?);
        let mut roots = RootCertStore::empty();
        for authority in certificates(CA, required(CA, &tls.cacertfile)?)? {
            roots.add(authority)?;
        }
        let roots = Arc::new(roots);
        let chain = certificates(CERT, certfile)?;
        let provider = Arc::new(crypto::ring::default_provider());
        let verifier_error = |error: &dyn std::fmt::Display| TlsError::Verifier(error.to_string());
        let client_verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
                .build()
                .map_err(|error| verifier_error(&error))?;
        let server_verifier =
            WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(&provider))
                .build()
                .map_err(|error| verifier_error(&error))?;
        let server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&version::TLS13])?
            .with_client_cert_verifier(client_verifier)
            .with_single_cert(chain.clone(), private_key(KEY, keyfile)?)?;
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&version::TLS13])?
            .with_webpki_verifier(server_verifier)
            .with_client_auth_cert(chain, private_key(KEY, keyfile)?)?;
        Ok(Self {
            connector: TlsConnector::from(Arc::new(client)),
            acceptor: TlsAcceptor::from(Arc::new(server)),
        })
    }
}

/// Adds the `cluster.tls` hint to a handshake error.
fn with_tls_hint(error: &io::Error) -> io::Error {
    io::Error::new(
        error.kind(),
        format!("TLS between nodes: {error}; see cluster.tls on both nodes"),
    )
}

impl TlsWrapper for MutualTls {
    fn connect(&self, address: &str, socket: TcpStream) -> BoxFuture<io::Result<Stream>> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
        let connector = self.connector.clone();
        Box::pin(async move {
            let name = name.map_err(|error| io::Error::other(error.to_string()))?;
            let stream =
                connector.connect(name, socket).await.map_err(|error| with_tls_hint(&error))?;
            Ok(Box::new(stream) as Stream)
        })
    }

    fn accept(&self, socket: TcpStream) -> BoxFuture<io::Result<Stream>> {
        let acceptor = self.acceptor.clone();
        Box::pin(async move {
            let stream = acceptor.accept(socket).await.map_err(|error| with_tls_hint(&error))?;
            Ok(Box::new(stream) as Stream)
        })
    }
}
