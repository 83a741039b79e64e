//! The interface and the TLS settings that the backends with network IO share.

use super::unusable;
use leveret_config::{BackendTls, ConfigError, Verify};
use leveret_model::auth::{Authorizer, LoginClient, Unavailable};
use leveret_model::view::BoxFuture;
use leveret_tls::{IdentityFiles, Trust};
use std::sync::Arc;

/// A backend that is asked over the network.
pub(super) trait RemoteBackend: Send + Sync {
    /// Looks up a user and checks the password; a login by certificate has none. Resolves to `None`
    /// if the backend refuses the user.
    fn log_in<'a>(
        &'a self,
        name: &'a str,
        password: Option<&'a [u8]>,
        client: Option<&'a LoginClient>,
    ) -> BoxFuture<'a, Result<Option<Account>, Unavailable>>;

    /// Returns whether the backend contributes its tags when it only authorises.
    fn authorizes_tags(&self) -> bool;
}

/// A user whom a remote backend has accepted.
#[derive(Clone)]
pub(super) struct Account {
    pub(super) tags: Vec<Arc<str>>,
    pub(super) authorizer: Arc<dyn Authorizer>,
}

/// Returns the trusted CAs and the client certificate of the section `key`.
pub(super) fn read_tls(
    config: &BackendTls,
    key: &'static str,
) -> Result<(Trust, Option<IdentityFiles>), ConfigError> {
    let trust = match config.verify {
        Verify::VerifyPeer => Trust::file_or_system(&config.cacertfile, "cacertfile"),
        Verify::VerifyNone => Trust::AnyCertificate,
    };
    let BackendTls { certfile, keyfile, .. } = config;
    if certfile.as_os_str().is_empty() {
        return Ok((trust, None));
    }
    let keyfile = if keyfile.as_os_str().is_empty() { certfile } else { keyfile };
    let identity = IdentityFiles::read(("certfile", certfile), ("keyfile", keyfile));
    Ok((trust, Some(identity.map_err(|error| unusable(key, error))?)))
}
