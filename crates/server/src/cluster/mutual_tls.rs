//! Connections between nodes, encrypted by TLS 1.3 with a certificate on both sides.

use crate::config::ClusterTls;
use crate::net::tls::{TlsError, certificates, private_key};
use leveret_cluster::transport::{BoxFuture, Stream, Wrap};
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

/// Both ends of an encrypted connection.
pub(super) struct MutualTls {
    connector: TlsConnector,
    acceptor: TlsAcceptor,
}

impl MutualTls {
    /// Reads the files.
    ///
    /// # Errors
    /// Names the first that is missing or not what it should be.
    pub(super) fn new(tls: &ClusterTls) -> Result<Self, TlsError> {
        fn set<'a>(
            key: &'static str,
            file: &'a Option<std::path::PathBuf>,
        ) -> Result<&'a Path, TlsError> {
            file.as_deref().ok_or(TlsError::Unset(key))
        }
        let (certfile, keyfile) = (set(CERT, &tls.certfile)?, set(KEY, &tls.keyfile)?);
        let mut roots = RootCertStore::empty();
        for authority in certificates(CA, set(CA, &tls.cacertfile)?)? {
            roots.add(authority)?;
        }
        let roots = Arc::new(roots);
        let chain = certificates(CERT, certfile)?;
        let provider = Arc::new(crypto::ring::default_provider());
        let trouble = |error: &dyn std::fmt::Display| TlsError::Verifier(error.to_string());
        let of_callers =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
                .build()
                .map_err(|error| trouble(&error))?;
        let of_called = WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(&provider))
            .build()
            .map_err(|error| trouble(&error))?;
        let server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&version::TLS13])?
            .with_client_cert_verifier(of_callers)
            .with_single_cert(chain.clone(), private_key(KEY, keyfile)?)?;
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&version::TLS13])?
            .with_webpki_verifier(of_called)
            .with_client_auth_cert(chain, private_key(KEY, keyfile)?)?;
        Ok(Self {
            connector: TlsConnector::from(Arc::new(client)),
            acceptor: TlsAcceptor::from(Arc::new(server)),
        })
    }
}

/// The same error, with what it is about.
fn said(error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("TLS between nodes: {error}; see cluster.tls on both"))
}

impl Wrap for MutualTls {
    fn connect(&self, address: &str, socket: TcpStream) -> BoxFuture<io::Result<Stream>> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
        let connector = self.connector.clone();
        Box::pin(async move {
            let name = name.map_err(|error| io::Error::other(error.to_string()))?;
            let stream = connector.connect(name, socket).await.map_err(|error| said(&error))?;
            Ok(Box::new(stream) as Stream)
        })
    }

    fn accept(&self, socket: TcpStream) -> BoxFuture<io::Result<Stream>> {
        let acceptor = self.acceptor.clone();
        Box::pin(async move {
            let stream = acceptor.accept(socket).await.map_err(|error| said(&error))?;
            Ok(Box::new(stream) as Stream)
        })
    }
}
