//! A TLS connector that skips certificate verification, for `--insecure`.

use super::TlsError;
use leveret_tls::Trust;
use tokio_rustls::TlsConnector;

/// Builds a connector that accepts any certificate. Traffic is encrypted, but the server is not
/// authenticated.
pub fn connector() -> Result<TlsConnector, TlsError> {
    super::connector_for(&Trust::AnyCertificate)
}
