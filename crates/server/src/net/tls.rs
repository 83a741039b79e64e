//! The TLS of the listeners: converts their settings for `leveret-tls`, and extracts session
//! details. Certificates are loaded at startup, on SIGHUP and when their files change, so a bad
//! file is reported then and not at the first connection.

mod acceptors;
mod certificate;
mod crl_download;

#[cfg(test)]
mod tests;

use crate::clock::wall_time;
use crate::config::tls::{CRL_SOURCE_HTTP, NamedFile, TlsService, TlsSettings};
use crate::config::{CertLoginFrom, CrlCheck, ListenerTls, Tls};
use crl_download::HttpDownloader;
use leveret_engine::Timestamp;
use leveret_engine::view::CertificateView;
use leveret_tls::certificate::Expiry;
use leveret_tls::listener::ListenerOptions;
use leveret_tls::revocation::{Mode, RevocationOptions};
use leveret_tls::{Password, Verification};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConnection;

pub(crate) use acceptors::{Acceptors, ClientAcceptor, ClientTls, TlsSection};
pub use certificate::PeerCertificate;
pub(crate) use certificate::alternative_name;
pub use leveret_tls::TlsError;

/// The details of a TLS session, for the management API and SASL EXTERNAL.
#[derive(Clone, Debug, Default)]
pub struct TlsInfo {
    /// `tlsv1.3` or `tlsv1.2`, in RabbitMQ's spelling.
    pub protocol: Option<&'static str>,
    /// The cipher suite, such as `TLS13_AES_256_GCM_SHA384`.
    pub cipher: Option<String>,
    /// The client's verified certificate.
    pub certificate: Option<PeerCertificate>,
    /// The user name for SASL EXTERNAL, taken from the certificate.
    pub login: Option<String>,
}

/// The TLS configuration of a listener.
#[derive(Clone)]
pub struct Acceptor {
    /// Performs the handshake.
    pub rustls: TlsAcceptor,
    /// The part of a client certificate that names the user.
    pub login_from: CertLoginFrom,
    /// The server's certificate chain and trusted CAs, for the management API.
    pub shown: Vec<CertificateView>,
}

/// The current [`Acceptor`]. A reload replaces it for new connections.
pub type Certificates = watch::Receiver<Acceptor>;

/// Builds an acceptor from the `[tls]` section alone.
///
/// # Errors
/// Fails if a file is missing or invalid.
pub fn acceptor(tls: &Tls) -> Result<Acceptor, TlsError> {
    let names = TlsService::Amqp.names();
    listener_acceptor(TlsSettings { own: &ListenerTls::default(), shared: tls, names })
}

fn listener_acceptor(settings: TlsSettings<'_>) -> Result<Acceptor, TlsError> {
    let own = settings.own;
    let options = ListenerOptions {
        certfile: settings.certfile().map(named).ok_or(TlsError::Unset("tls.certfile"))?,
        keyfile: settings.keyfile().map(named).ok_or(TlsError::Unset("tls.keyfile"))?,
        password: Password { key: settings.names.password, secret: &own.password.0 },
        cacertfile: settings.cacertfile().map(named),
        verification: settings.verifies_peer().then(|| verification(settings)),
        versions: &own.versions,
        ciphers: &own.ciphers,
        honors_cipher_order: own.honor_cipher_order,
        reuses_sessions: own.reuse_sessions && own.crl_check == CrlCheck::Off,
    };
    let (config, expiries) = options.load()?;
    let rustls = TlsAcceptor::from(Arc::new(config));
    Ok(Acceptor { rustls, login_from: settings.shared.cert_login_from, shown: views(expiries) })
}

fn named(NamedFile { key, path }: NamedFile<'_>) -> leveret_tls::NamedFile<'_> {
    leveret_tls::NamedFile { key, path }
}

fn verification(settings: TlsSettings<'_>) -> Verification {
    let own = settings.own;
    let mode = match own.crl_check {
        CrlCheck::Off => None,
        CrlCheck::Peer => Some(Mode::Peer),
        CrlCheck::Chain => Some(Mode::Chain),
        CrlCheck::BestEffort => Some(Mode::BestEffort),
    };
    let (http, paths): (Vec<_>, Vec<_>) =
        own.crl_sources.iter().partition(|source| *source == CRL_SOURCE_HTTP);
    let revocation = mode.map(|mode| RevocationOptions {
        mode,
        key: settings.names.crl_sources,
        paths: paths.into_iter().map(PathBuf::from).collect(),
        downloader: (!http.is_empty()).then(|| Arc::new(HttpDownloader) as _),
        timeout: Duration::from_millis(own.crl_timeout),
    });
    Verification { is_mandatory: settings.requires_certificate(), depth: own.depth, revocation }
}

/// Converts expiries for the management API.
pub(crate) fn views(expiries: Vec<Expiry>) -> Vec<CertificateView> {
    let view = |Expiry { file, not_after_s }| CertificateView {
        file,
        not_after: Timestamp(not_after_s * 1000),
    };
    expiries.into_iter().map(view).collect()
}

/// Refuses new files whose own certificate, the first that is shown, has expired, unless the one in
/// use expired no later.
pub(crate) fn check_renewal(
    current: &[CertificateView],
    renewed: &[CertificateView],
) -> Result<(), String> {
    let now =
        Timestamp(wall_time().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64);
    match current.first().zip(renewed.first()) {
        Some((old, new)) if new.not_after < now.min(old.not_after) => {
            Err(format!("the certificate in {} has expired", new.file))
        }
        _ => Ok(()),
    }
}

/// Extracts the details of a completed handshake.
#[must_use]
pub fn session_info(session: &ServerConnection, login_from: CertLoginFrom) -> TlsInfo {
    use tokio_rustls::rustls::ProtocolVersion;
    let protocol = session.protocol_version().and_then(|version| match version {
        ProtocolVersion::TLSv1_3 => Some("tlsv1.3"),
        ProtocolVersion::TLSv1_2 => Some("tlsv1.2"),
        _ => None,
    });
    let cipher = session.negotiated_cipher_suite().map(|suite| format!("{:?}", suite.suite()));
    let certificate = session
        .peer_certificates()
        .and_then(|chain| chain.first())
        .and_then(|certificate| PeerCertificate::read(certificate.as_ref()));
    let login = certificate
        .as_ref()
        .and_then(|certificate| certificate.login(login_from))
        .map(str::to_owned);
    TlsInfo { protocol, cipher, certificate, login }
}
