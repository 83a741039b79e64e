//! The error of loading a TLS configuration.

use std::path::PathBuf;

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
