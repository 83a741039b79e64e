//! Server-side TLS: builds the acceptor from PEM files and extracts session details. Certificates
//! are loaded at startup and on SIGHUP, so a bad file is reported then and not at the first
//! connection.

mod certificate;

#[cfg(test)]
mod tests;

use crate::config::{CertLoginFrom, Tls, Verify};
use leveret_engine::view::CertificateView;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{RootCertStore, ServerConfig, ServerConnection, crypto};

pub use certificate::PeerCertificate;
pub use leveret_client::tls::TlsError;
pub(crate) use leveret_client::tls::{certificates, connector, private_key};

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

/// The TLS configuration of the listeners.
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

/// Builds the acceptor from the configured files.
///
/// # Errors
/// Fails if a file is missing or invalid.
pub fn acceptor(tls: &Tls) -> Result<Acceptor, TlsError> {
    let certfile = tls.certfile.as_deref().ok_or(TlsError::Unset("tls.certfile"))?;
    let keyfile = tls.keyfile.as_deref().ok_or(TlsError::Unset("tls.keyfile"))?;
    let chain = certificates("tls.certfile", certfile)?;
    let key = private_key("tls.keyfile", keyfile)?;
    let provider = Arc::new(crypto::ring::default_provider());
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()?;
    let builder = match tls.verify {
        Verify::VerifyNone => builder.with_no_client_auth(),
        Verify::VerifyPeer => builder.with_client_cert_verifier(verifier(tls, provider)?),
    };
    let mut shown = views(certfile, &chain);
    if let Some(file) = tls.cacertfile.as_deref() {
        shown.extend(views(file, &certificates("tls.cacertfile", file)?));
    }
    let rustls = TlsAcceptor::from(Arc::new(builder.with_single_cert(chain, key)?));
    Ok(Acceptor { rustls, login_from: tls.cert_login_from, shown })
}

/// Returns the file name and expiry of each certificate.
fn views(file: &Path, chain: &[CertificateDer<'_>]) -> Vec<CertificateView> {
    let expiries = chain.iter().filter_map(|certificate| certificate::not_after(certificate));
    let file: Arc<str> = file.display().to_string().into();
    expiries.map(|not_after| CertificateView { file: Arc::clone(&file), not_after }).collect()
}

fn verifier(
    tls: &Tls,
    provider: Arc<crypto::CryptoProvider>,
) -> Result<Arc<dyn tokio_rustls::rustls::server::danger::ClientCertVerifier>, TlsError> {
    let file = tls.cacertfile.as_deref().ok_or(TlsError::Unset("tls.cacertfile"))?;
    let mut roots = RootCertStore::empty();
    for certificate in certificates("tls.cacertfile", file)? {
        roots.add(certificate)?;
    }
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
    let verifier =
        if tls.fail_if_no_peer_cert { verifier } else { verifier.allow_unauthenticated() };
    verifier.build().map_err(|error| TlsError::Verifier(error.to_string()))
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
