//! The values of `auth.password_hashing`.

use leveret_model::auth::HashAlgorithm;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The hash algorithm for new passwords. RabbitMQ's module names are also accepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum PasswordHashing {
    /// Salted SHA-256: fast, and supported by every RabbitMQ.
    #[default]
    #[serde(alias = "rabbit_password_hashing_sha256")]
    Sha256,
    /// Salted SHA-512: fast, and supported by every RabbitMQ.
    #[serde(alias = "rabbit_password_hashing_sha512")]
    Sha512,
    /// PBKDF2 with 600,000 iterations: deliberately slow.
    #[serde(alias = "rabbit_password_hashing_pbkdf2_sha256")]
    Pbkdf2Sha256,
}

impl PasswordHashing {
    /// Returns the engine's form of the algorithm.
    #[must_use]
    pub fn algorithm(self) -> HashAlgorithm {
        match self {
            Self::Sha256 => HashAlgorithm::Sha256,
            Self::Sha512 => HashAlgorithm::Sha512,
            Self::Pbkdf2Sha256 => HashAlgorithm::Pbkdf2Sha256,
        }
    }
}
