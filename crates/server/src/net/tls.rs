//! Server-side TLS: builds the acceptor from PEM files and extracts session details. Certificates
//! are loaded at startup, on SIGHUP and when their files change, so a bad file is reported then and
//! not at the first connection.

mod acceptors;
mod certificate;
mod crypto;
pub(crate) mod identity;
mod key_file;
mod revocation;
mod signed;
pub(crate) mod suites;
mod verifier;
mod version1;

#[cfg(test)]
mod tests;

use crate::clock::wall_time;
use crate::config::tls::{NamedFile, TlsService, TlsSettings};
use crate::config::{CertLoginFrom, CrlCheck, ListenerTls, Tls};
use key_file::Password;
use leveret_engine::Timestamp;
use leveret_engine::view::CertificateView;
use std::sync::Arc;
use std::time::UNIX_EPOCH;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::server::NoServerSessionStorage;
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::{self, ServerConfig, ServerConnection};
use tracing::warn;
use verifier::ClientVerifier;

pub(crate) use acceptors::{Acceptors, ClientAcceptor, ClientTls};
pub use certificate::PeerCertificate;
pub(crate) use crypto::provider;
pub use leveret_client::tls::TlsError;
pub(crate) use leveret_client::tls::certificates;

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
    let certfile = settings.certfile().ok_or(TlsError::Unset("tls.certfile"))?;
    let keyfile = settings.keyfile().ok_or(TlsError::Unset("tls.keyfile"))?;
    let cacertfile = settings.cacertfile();
    let authorities = cacertfile.map(|file| certificates(file.key, file.path));
    let authorities = authorities.transpose()?.unwrap_or_default();
    let password = Password { key: settings.names.password, secret: &own.password };
    let identity = identity::load(certfile, keyfile, Some(password), &authorities)?;
    let mut shown = views(certfile, identity.cert.iter().filter(|own| !authorities.contains(own)));
    shown.extend(cacertfile.into_iter().flat_map(|file| views(file, authorities.iter())));

    let suites = suites::select(own).map_err(|error| rustls::Error::General(error.to_string()))?;
    if !suites.skipped.is_empty() {
        warn!(names = suites.skipped.join(", "), "skipping unsupported TLS versions and ciphers");
    }
    let algorithm = identity.key.algorithm();
    if !suites.ciphers.iter().any(|suite| suite.usable_for_signature_algorithm(algorithm)) {
        let file = keyfile.path.display();
        let reason = format!("none of the `ciphers` works with the {algorithm:?} key in {file}");
        return Err(rustls::Error::General(reason).into());
    }
    let provider = CryptoProvider { cipher_suites: suites.ciphers, ..provider() };
    let builder = ServerConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(&suites.versions)?;
    let builder = if settings.verifies_peer() {
        builder.with_client_cert_verifier(Arc::new(ClientVerifier::new(settings, authorities)?))
    } else {
        builder.with_no_client_auth()
    };
    let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
    config.ignore_client_order = own.honor_cipher_order;
    // A resumed session skips the verifier, so it would outlive a revocation.
    if !own.reuse_sessions || own.crl_check != CrlCheck::Off {
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
    }
    let rustls = TlsAcceptor::from(Arc::new(config));
    Ok(Acceptor { rustls, login_from: settings.shared.cert_login_from, shown })
}

/// Returns the file name and expiry of each certificate.
pub(crate) fn views<'a>(
    file: NamedFile<'_>,
    chain: impl Iterator<Item = &'a CertificateDer<'static>>,
) -> Vec<CertificateView> {
    let expiries = chain.filter_map(|certificate| certificate::not_after(certificate));
    let file: Arc<str> = file.path.display().to_string().into();
    expiries.map(|not_after| CertificateView { file: Arc::clone(&file), not_after }).collect()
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

/// Returns the error for a file that does not yield `what`.
fn file_error(file: NamedFile<'_>, what: &'static str, reason: String) -> TlsError {
    TlsError::Pem { key: file.key, what, path: file.path.to_owned(), reason }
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
