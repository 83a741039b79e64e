//! PEM file loading and TLS connectors for outgoing connections.

pub mod insecure;
mod pem;
mod watch;

#[doc(hidden)]
pub use self::{pem::normalize_pem, watch::FileWatch};

use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::{Error as PemError, PemObject as _};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto};

/// An error in loading a TLS configuration.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A PEM file is unreadable or lacks the expected item.
    #[error("{key}: cannot read {what} from {}: {reason}", path.display())]
    Pem {
        /// The configuration key.
        key: &'static str,
        /// The expected item, such as "certificates".
        what: &'static str,
        /// The path of the file.
        path: PathBuf,
        /// The cause.
        reason: String,
    },
    /// A required configuration key is not set.
    #[error("{0} is not set")]
    Unset(&'static str),
    /// rustls rejected the configuration, for example because the key does not match the
    /// certificate.
    #[error("the certificate and key cannot be used: {0}")]
    Rejected(#[from] tokio_rustls::rustls::Error),
    /// The CA certificates cannot be used to verify clients.
    #[error("the CA certificates cannot be used: {0}")]
    Verifier(String),
}

/// Builds a connector that trusts the CA certificates in `file`. `key` names the setting or flag in
/// errors.
pub fn connector(file: &Path, key: &'static str) -> Result<TlsConnector, TlsError> {
    let mut roots = RootCertStore::empty();
    let (good, _) = roots.add_parsable_certificates(certificates(key, file)?);
    if good == 0 {
        return Err(TlsError::Unset(key));
    }
    let provider = Arc::new(crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(TlsConnector::from(Arc::new(config)))
}

/// Reads the certificates of a PEM file. `key` names the setting or flag in errors.
pub fn certificates(
    key: &'static str,
    path: &Path,
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let what = "certificates";
    let found: Vec<_> = read_pem(path)
        .and_then(|text| CertificateDer::pem_slice_iter(&text).collect())
        .map_err(|error| pem_error(key, what, path, &error))?;
    if found.is_empty() {
        let reason = "the file contains none".to_owned();
        return Err(TlsError::Pem { key, what, path: path.to_owned(), reason });
    }
    Ok(found)
}

/// Reads the private key of a PEM file. `key` names the setting or flag in errors.
pub fn private_key(key: &'static str, path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    read_pem(path)
        .and_then(|text| PrivateKeyDer::from_pem_slice(&text))
        .map_err(|error| pem_error(key, "a private key", path, &error))
}

fn read_pem(path: &Path) -> Result<Vec<u8>, PemError> {
    std::fs::read(path).map(|bytes| normalize_pem(&bytes)).map_err(PemError::Io)
}

fn pem_error(key: &'static str, what: &'static str, path: &Path, error: &PemError) -> TlsError {
    let reason = match error {
        PemError::MissingSectionEnd { .. } => "an END line is missing; the file is cut off".into(),
        PemError::IllegalSectionStart { .. } => "a BEGIN line is malformed".into(),
        other => other.to_string(),
    };
    TlsError::Pem { key, what, path: path.to_owned(), reason }
}
