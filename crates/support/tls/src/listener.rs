//! The rustls configuration of a listener.

use crate::certificate::Expiry;
use crate::identity::Presented;
use crate::{ClientVerifier, NamedFile, Password, TlsError, Verification, provider, suites};
use std::sync::Arc;
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::server::NoServerSessionStorage;
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::{Error, ServerConfig};

/// The settings of a listener.
pub struct ListenerOptions<'a> {
    /// The certificate, followed by any intermediate CAs.
    pub certfile: NamedFile<'a>,
    /// The private key.
    pub keyfile: NamedFile<'a>,
    /// The password of the private key.
    pub password: Password<'a>,
    /// The CAs that complete the listener's chain and verify its clients.
    pub cacertfile: Option<NamedFile<'a>>,
    /// The verification of client certificates. `None` asks for none.
    pub verification: Option<Verification>,
    /// The allowed protocol versions; see [`suites::select`].
    pub versions: &'a [String],
    /// The allowed cipher suites; see [`suites::select`].
    pub ciphers: &'a [String],
    /// Whether the order of `ciphers` decides instead of the client's.
    pub honors_cipher_order: bool,
    /// Whether clients may resume a session. They never can while revocation is checked.
    pub reuses_sessions: bool,
}

impl ListenerOptions<'_> {
    /// Reads the files. Returns the configuration, and the expiry of each certificate, starting
    /// with the listener's own.
    ///
    /// # Errors
    /// Fails if a file is missing or invalid, or the settings allow no handshake.
    pub fn load(self) -> Result<(ServerConfig, Vec<Expiry>), TlsError> {
        let Presented { identity, authorities, expiries } =
            Presented::read(self.certfile, self.keyfile, Some(self.password), self.cacertfile)?;
        let suites = suites::select(self.versions, self.ciphers)
            .map_err(|error| Error::General(error.to_string()))?;
        suites.warn_of_skipped();
        let algorithm = identity.key.algorithm();
        if !suites.ciphers.iter().any(|suite| suite.usable_for_signature_algorithm(algorithm)) {
            let file = self.keyfile.path.display();
            let reason =
                format!("none of the `ciphers` works with the {algorithm:?} key in {file}");
            return Err(Error::General(reason).into());
        }
        // A resumed session skips the verifier, so it would outlive a revocation.
        let resumes = self.reuses_sessions
            && self.verification.as_ref().is_none_or(|it| it.revocation.is_none());
        let provider = CryptoProvider { cipher_suites: suites.ciphers, ..provider() };
        let builder = ServerConfig::builder_with_provider(Arc::new(provider))
            .with_protocol_versions(&suites.versions)?;
        let builder = match self.verification {
            Some(verification) => builder.with_client_cert_verifier(Arc::new(ClientVerifier::new(
                verification,
                authorities,
            )?)),
            None => builder.with_no_client_auth(),
        };
        let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
        config.ignore_client_order = self.honors_cipher_order;
        if !resumes {
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
        }
        Ok((config, expiries))
    }
}
