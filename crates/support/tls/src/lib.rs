//! Keys, certificates, revocation and reloading for every user of TLS. rustls and webpki do the
//! handshakes and validate the paths; each module's header says what it adds to them, and why.
//!
//! | User | Starts at |
//! |---|---|
//! | a listener | [`listener::ListenerOptions`] |
//! | a peer connection | [`peer::PeerConfigs`] |
//! | an HTTP, LDAP or AMQP client | [`Trust`], or [`ServerVerifier`] for more control |
//!
//! All of them share the PEM readers and the cryptography of [`provider`]. [`FileWatch`] notices
//! renewed files.
//!
//! This crate is internal. `leveret_client` re-exports [`TlsError`], [`Trust`] and [`Identity`], so
//! a new public member of one of those is `#[doc(hidden)]`.

#![doc(hidden)]
#![forbid(unsafe_code)]

pub mod certificate;
mod client_verifier;
mod common_name;
mod crypto;
mod error;
mod identity;
mod identity_files;
mod key_file;
pub mod listener;
pub mod peer;
mod pem;
pub mod revocation;
mod server_verifier;
mod signed;
pub mod suites;
#[cfg(any(test, feature = "testing"))]
#[expect(clippy::unwrap_used, reason = "only tests use this module")]
pub mod testing;
mod trust;
mod version1;
mod watch;

#[cfg(test)]
mod tests;

pub use self::pem::{NamedFile, certificates, certificates_in, normalize_pem};
pub use client_verifier::{ClientVerifier, Verification};
pub use common_name::CommonName;
pub use crypto::provider;
#[doc(hidden)]
pub use crypto::ring_provider;
pub use error::TlsError;
pub use identity::Identity;
pub use identity_files::IdentityFiles;
pub use key_file::{Password, private_key, private_key_in};
pub use server_verifier::{Restrictions, ServerVerifier};
pub use trust::Trust;
pub use watch::{FileWatch, Renewing};
