//! Mutual TLS 1.3 for connections between nodes.

use crate::config::ClusterTls;
use crate::config::tls::NamedFile;
use crate::net::tls::{TlsError, certificates, check_renewal, identity, provider, views};
use leveret_client::tls::FileWatch;
use leveret_cluster::transport::{BoxFuture, Stream, TlsWrapper};
use leveret_engine::view::CertificateView;
use parking_lot::{Mutex, MutexGuard};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::{ClientConfig, RootCertStore, ServerConfig, version};
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// The TLS layer of peer connections. New connections use its current files, also while the node
/// waits for a majority at its start.
pub(crate) struct MutualTls(Mutex<Endpoints>);

/// Returns whether any `cluster.tls` file is set.
pub(crate) fn is_enabled(tls: &ClusterTls) -> bool {
    !paths(tls).is_empty()
}

fn paths(tls: &ClusterTls) -> Vec<PathBuf> {
    [&tls.certfile, &tls.keyfile, &tls.cacertfile].into_iter().flatten().cloned().collect()
}

impl MutualTls {
    /// Loads the files. Returns `None` if none is set.
    ///
    /// # Errors
    /// Names the first file that is missing or invalid.
    pub(crate) fn new(tls: &ClusterTls) -> Result<Option<Self>, TlsError> {
        is_enabled(tls).then(|| Ok(Self(Mutex::new(Endpoints::load(tls)?)))).transpose()
    }

    pub(crate) fn replace(&self, renewed: Endpoints) {
        *self.0.lock() = renewed;
    }

    /// Returns the certificates in use, for the expiry metric and health check.
    pub(crate) fn shown(&self) -> Vec<CertificateView> {
        self.current().shown.clone()
    }

    fn current(&self) -> MutexGuard<'_, Endpoints> {
        let mut current = self.0.lock();
        let Endpoints { tls, files, shown, .. } = &mut *current;
        let load = || {
            let renewed = Endpoints::load(tls).map_err(|error| error.to_string())?;
            check_renewal(shown, &renewed.shown).map(|()| renewed)
        };
        if let Some(renewed) = files.reload(&paths(tls), load) {
            *current = renewed;
        }
        current
    }
}

/// The connector and acceptor for one set of certificates.
pub(crate) struct Endpoints {
    connector: TlsConnector,
    acceptor: TlsAcceptor,
    shown: Vec<CertificateView>,
    tls: ClusterTls,
    files: FileWatch,
}

impl Endpoints {
    /// Loads the certificate, key and CA files.
    ///
    /// # Errors
    /// Names the first file that is missing or invalid.
    pub(crate) fn load(tls: &ClusterTls) -> Result<Self, TlsError> {
        let files = FileWatch::new(&paths(tls));
        let required = |key, path| NamedFile::new(key, path).ok_or(TlsError::Unset(key));
        let certfile = required("cluster.tls.certfile", tls.certfile.as_ref())?;
        let keyfile = required("cluster.tls.keyfile", tls.keyfile.as_ref())?;
        let cacertfile = required("cluster.tls.cacertfile", tls.cacertfile.as_ref())?;
        let authorities = certificates(cacertfile.key, cacertfile.path)?;
        let identity = identity::load(certfile, keyfile, None, &authorities)?;
        identity::require_version_3(certfile, &identity)?;
        let own = identity.cert.iter().filter(|own| !authorities.contains(own));
        let shown = [views(certfile, own), views(cacertfile, authorities.iter())].concat();
        let identity = Arc::new(SingleCertAndKey::from(identity));
        let mut roots = RootCertStore::empty();
        for authority in authorities {
            roots.add(authority)?;
        }
        let (roots, provider) = (Arc::new(roots), Arc::new(provider()));
        let client_verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
                .build()
                .map_err(|error| TlsError::Verifier(error.to_string()))?;
        let server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&version::TLS13])?
            .with_client_cert_verifier(client_verifier)
            .with_cert_resolver(Arc::clone(&identity) as _);
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&version::TLS13])?
            .with_root_certificates(roots)
            .with_client_cert_resolver(identity);
        Ok(Self {
            connector: TlsConnector::from(Arc::new(client)),
            acceptor: TlsAcceptor::from(Arc::new(server)),
            shown,
            tls: tls.clone(),
            files,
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
        let connector = self.current().connector.clone();
        Box::pin(async move {
            let name = name.map_err(|error| io::Error::other(error.to_string()))?;
            let stream =
                connector.connect(name, socket).await.map_err(|error| with_tls_hint(&error))?;
            Ok(Box::new(stream) as Stream)
        })
    }

    fn accept(&self, socket: TcpStream) -> BoxFuture<io::Result<Stream>> {
        let acceptor = self.current().acceptor.clone();
        Box::pin(async move {
            let stream = acceptor.accept(socket).await.map_err(|error| with_tls_hint(&error))?;
            Ok(Box::new(stream) as Stream)
        })
    }
}
