//! Mutual TLS 1.3 for connections between nodes.

use crate::config::ClusterTls;
use crate::net::tls::{check_renewal, views};
use leveret_cluster::transport::{BoxFuture, Stream, TlsWrapper};
use leveret_engine::view::CertificateView;
use leveret_tls::peer::PeerConfigs;
use leveret_tls::{NamedFile, Renewing, TlsError};
use parking_lot::Mutex;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::rustls::pki_types::ServerName;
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

    fn current(&self) -> Arc<Loaded> {
        let Endpoints { tls, loaded } = &*self.0.lock();
        loaded.current(|previous| {
            let renewed = Loaded::read(tls).map_err(|error| error.to_string())?;
            check_renewal(&previous.shown, &renewed.shown).map(|()| renewed)
        })
    }
}

/// The configured files, and their contents when they were last valid.
pub(crate) struct Endpoints {
    tls: ClusterTls,
    loaded: Renewing<Loaded>,
}

impl Endpoints {
    /// Loads the certificate, key and CA files.
    ///
    /// # Errors
    /// Names the first file that is missing or invalid.
    pub(crate) fn load(tls: &ClusterTls) -> Result<Self, TlsError> {
        Ok(Self { tls: tls.clone(), loaded: Renewing::new(paths(tls), || Loaded::read(tls))? })
    }
}

/// The connector and acceptor for one set of certificates.
struct Loaded {
    connector: TlsConnector,
    acceptor: TlsAcceptor,
    shown: Vec<CertificateView>,
}

impl Loaded {
    fn read(tls: &ClusterTls) -> Result<Self, TlsError> {
        let required = |key, path: Option<_>| {
            path.map(|path| NamedFile { key, path }).ok_or(TlsError::Unset(key))
        };
        let PeerConfigs { client, server, expiries } = PeerConfigs::load(
            required("cluster.tls.certfile", tls.certfile.as_deref())?,
            required("cluster.tls.keyfile", tls.keyfile.as_deref())?,
            required("cluster.tls.cacertfile", tls.cacertfile.as_deref())?,
        )?;
        Ok(Self {
            connector: Arc::new(client).into(),
            acceptor: Arc::new(server).into(),
            shown: views(expiries),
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
