//! PEM file loading and TLS connectors for outgoing connections.

pub mod insecure;

pub use leveret_tls::{TlsError, certificates, private_key};

use leveret_tls::{ServerVerifier, Trust};
use std::path::Path;
use std::sync::Arc;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::Resumption;

/// Builds a connector that trusts the CA certificates in `file`. `key` names the setting or flag in
/// errors.
pub fn connector(file: &Path, key: &'static str) -> Result<TlsConnector, TlsError> {
    connector_for(&Trust::File { path: file.to_owned(), key })
}

/// Builds a connector whose CAs never change, so that it may resume sessions.
fn connector_for(trust: &Trust) -> Result<TlsConnector, TlsError> {
    let mut config = ServerVerifier::fixed(trust)?.client_config(None)?;
    config.resumption = Resumption::default();
    Ok(Arc::new(config).into())
}
