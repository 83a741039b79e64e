//! TLS: the server's configuration from PEM files, and what a client's certificate says of it.
//! Certificates are read at the start and on SIGHUP; a file that cannot be used is an error then, not at the
//! first client.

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

/// What a TLS connection tells about itself, for management and for EXTERNAL.
#[derive(Clone, Debug, Default)]
pub struct TlsFacts {
    /// `tlsv1.3` or `tlsv1.2`, as RabbitMQ writes it.
    pub protocol: Option<&'static str>,
    /// The cipher suite, such as `TLS13_AES_256_GCM_SHA384`.
    pub cipher: Option<String>,
    /// The client's verified certificate.
    pub certificate: Option<PeerCertificate>,
    /// The user name that the certificate stands for in EXTERNAL.
    pub login: Option<String>,
}

/// What TLS listeners accept with.
#[derive(Clone)]
pub struct Acceptor {
    /// Shakes hands.
    pub rustls: TlsAcceptor,
    /// Which part of a certificate names the user.
    pub login_from: CertLoginFrom,
    /// The certificates that it shows, and the authorities that it trusts.
    pub shown: Vec<CertificateView>,
}

/// What they accept the next client with; a reload changes it.
pub type Certificates = watch::Receiver<Acceptor>;

/// Makes what TLS listeners accept with.
///
/// # Errors
/// When a file is missing or not what it should be.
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

/// What management shows of certificates.
fn views(file: &Path, chain: &[CertificateDer<'_>]) -> Vec<CertificateView> {
    let ends = chain.iter().filter_map(|certificate| certificate::not_after(certificate));
    let file: Arc<str> = file.display().to_string().into();
    ends.map(|not_after| CertificateView { file: Arc::clone(&file), not_after }).collect()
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

/// Reads what a finished handshake has settled.
#[must_use]
pub fn facts(session: &ServerConnection, login_from: CertLoginFrom) -> TlsFacts {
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
    let login = certificate.as_ref().and_then(|own| own.login(login_from)).map(str::to_owned);
    TlsFacts { protocol, cipher, certificate, login }
}
