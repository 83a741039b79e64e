//! PEM file loading and TLS connectors for outgoing connections.

pub mod insecure;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto};

/// Why TLS cannot be offered.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A PEM file cannot be read or has nothing of the kind in it.
    #[error("{key}: cannot read {what} from {}: {reason}", path.display())]
    Pem {
        /// The configuration key.
        key: &'static str,
        /// What was looked for.
        what: &'static str,
        /// The file.
        path: PathBuf,
        /// What went wrong.
        reason: String,
    },
    /// A key that the configuration needs is not set.
    #[error("{0} is not set")]
    Unset(&'static str),
    /// The parts do not go together, for example a key of another certificate.
    #[error("the certificate and key cannot be used: {0}")]
    Rejected(#[from] tokio_rustls::rustls::Error),
    /// The authorities cannot be used to verify clients.
    #[error("the authorities cannot be used: {0}")]
    Verifier(String),
}

/// Makes what connects to servers whose certificates an authority in `file` has signed.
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
    let found: Vec<_> = CertificateDer::pem_file_iter(path)
        .and_then(Iterator::collect)
        .map_err(|error| pem_error(key, what, path, &error))?;
    if found.is_empty() {
        let reason = "there is none in it".to_owned();
        return Err(TlsError::Pem { key, what, path: path.to_owned(), reason });
    }
    Ok(found)
}

/// Reads the private key of a PEM file. `key` names the setting or flag in errors.
pub fn private_key(key: &'static str, path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_file(path)
        .map_err(|error| pem_error(key, "a private key", path, &error))
}

fn pem_error(
    key: &'static str,
    what: &'static str,
    path: &Path,
    error: &tokio_rustls::rustls::pki_types::pem::Error,
) -> TlsError {
    TlsError::Pem { key, what, path: path.to_owned(), reason: error.to_string() }
}
