//! Password hashes in RabbitMQ's format: base64 of the salt followed by the digest of salt and
//! password.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use md5::Md5;
use ring::pbkdf2::{PBKDF2_HMAC_SHA256, derive};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256, Sha512};
use std::num::NonZeroU32;
use subtle::ConstantTimeEq as _;

/// The length of the longest salt, in bytes.
pub const SALT_BYTES: usize = 16;

/// The PBKDF2 iteration count. It is not stored with a hash, so it must never change.
// rabbitmq: rabbit_password_hashing_pbkdf2_sha256
const PBKDF2_ROUNDS: NonZeroU32 = NonZeroU32::new(600_000).unwrap();

/// A password hashing algorithm. The variants are stored by position and must not be reordered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum HashAlgorithm {
    /// Found only in definitions files of RabbitMQ before 3.6.
    Md5,
    /// The default.
    #[default]
    Sha256,
    /// Used if configured.
    Sha512,
    /// Used if configured. Takes about 0.1 s per hash, which slows down guessing from a stolen
    /// hash.
    Pbkdf2Sha256,
}

/// An error from parsing a password hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PasswordError {
    /// The text is not base64.
    #[error("the password hash is not base64")]
    NotBase64,
}

/// A salted hash.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PasswordHash {
    algorithm: HashAlgorithm,
    /// The salt followed by the digest.
    bytes: Box<[u8]>,
}

impl HashAlgorithm {
    /// Returns RabbitMQ's name for the algorithm, as used in definitions files.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Md5 => "rabbit_password_hashing_md5",
            Self::Sha256 => "rabbit_password_hashing_sha256",
            Self::Sha512 => "rabbit_password_hashing_sha512",
            Self::Pbkdf2Sha256 => "rabbit_password_hashing_pbkdf2_sha256",
        }
    }

    /// Parses an algorithm name, with or without RabbitMQ's prefix.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        match name.strip_prefix("rabbit_password_hashing_").unwrap_or(name) {
            "md5" => Some(Self::Md5),
            "sha256" => Some(Self::Sha256),
            "sha512" => Some(Self::Sha512),
            "pbkdf2_sha256" => Some(Self::Pbkdf2Sha256),
            _ => None,
        }
    }

    /// Returns whether hashing is too slow to repeat on every login.
    #[must_use]
    pub fn is_slow(self) -> bool {
        self == Self::Pbkdf2Sha256
    }

    /// Returns the length of the salt that precedes the digest.
    fn salt_bytes(self) -> usize {
        if self == Self::Pbkdf2Sha256 { SALT_BYTES } else { 4 }
    }

    fn digest(self, salt: &[u8], password: &[u8]) -> Vec<u8> {
        match self {
            Self::Md5 => Md5::new().chain_update(salt).chain_update(password).finalize().to_vec(),
            Self::Sha256 => {
                Sha256::new().chain_update(salt).chain_update(password).finalize().to_vec()
            }
            Self::Sha512 => {
                Sha512::new().chain_update(salt).chain_update(password).finalize().to_vec()
            }
            Self::Pbkdf2Sha256 => {
                let mut digest = vec![0; 32];
                derive(PBKDF2_HMAC_SHA256, PBKDF2_ROUNDS, salt, password, &mut digest);
                digest
            }
        }
    }
}

impl PasswordHash {
    /// Hashes a password. The salt must be random; [`SALT_BYTES`] bytes are enough for every
    /// algorithm.
    #[must_use]
    pub fn new<const N: usize>(algorithm: HashAlgorithm, password: &[u8], salt: [u8; N]) -> Self {
        debug_assert!(N >= algorithm.salt_bytes(), "the salt is too short");
        let mut bytes: Vec<u8> = salt.into_iter().take(algorithm.salt_bytes()).collect();
        let digest = algorithm.digest(&bytes, password);
        bytes.extend(digest);
        Self { algorithm, bytes: bytes.into() }
    }

    /// Parses a hash from a definitions file. As in RabbitMQ, a hash of the wrong length is
    /// accepted and matches no password.
    ///
    /// # Errors
    /// When the text is not base64.
    pub fn from_base64(algorithm: HashAlgorithm, text: &str) -> Result<Self, PasswordError> {
        let bytes = STANDARD.decode(text).map_err(|_| PasswordError::NotBase64)?;
        Ok(Self { algorithm, bytes: bytes.into() })
    }

    /// Encodes the hash for a definitions file.
    #[must_use]
    pub fn to_base64(&self) -> String {
        STANDARD.encode(&self.bytes)
    }

    /// Returns the algorithm.
    #[must_use]
    pub fn algorithm(&self) -> HashAlgorithm {
        self.algorithm
    }

    /// Verifies a password with a constant-time comparison. An empty password never matches.
    // rabbitmq: blank passwords are refused even if the hash would match
    #[must_use]
    pub fn verify(&self, password: &[u8]) -> bool {
        let salt = self.algorithm.salt_bytes();
        let Some((salt, digest)) = self.bytes.split_at_checked(salt) else { return false };
        let computed = self.algorithm.digest(salt, password);
        bool::from(digest.ct_eq(&computed)) & !password.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From RabbitMQ's documentation of password hashes: salt 908DC60A, password test12.
    #[test]
    fn hash_matches_rabbitmq_documentation() {
        let salt = [0x90, 0x8D, 0xC6, 0x0A];
        let hash = PasswordHash::new(HashAlgorithm::Sha256, b"test12", salt);
        assert_eq!(hash.to_base64(), "kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR");
        assert!(hash.verify(b"test12"));
        assert!(!hash.verify(b"test13"));
        assert!(!hash.verify(b""));
    }

    #[test]
    fn hashes_round_trip_through_base64() {
        for algorithm in [HashAlgorithm::Md5, HashAlgorithm::Sha256, HashAlgorithm::Sha512] {
            let hash = PasswordHash::new(algorithm, b"secret", [1, 2, 3, 4]);
            let read = PasswordHash::from_base64(algorithm, &hash.to_base64()).unwrap();
            assert_eq!(read, hash);
            assert!(read.verify(b"secret"));
            assert_eq!(HashAlgorithm::parse(algorithm.name()), Some(algorithm));
        }
    }

    /// The expected value comes from Python's `hashlib.pbkdf2_hmac`.
    #[test]
    fn pbkdf2_hash_matches_reference() {
        let algorithm = HashAlgorithm::parse("rabbit_password_hashing_pbkdf2_sha256").unwrap();
        assert!(algorithm.is_slow());
        let salt: [u8; SALT_BYTES] = std::array::from_fn(|n| n as u8);
        let hash = PasswordHash::new(algorithm, b"test12", salt);
        assert_eq!(
            hash.to_base64(),
            "AAECAwQFBgcICQoLDA0ODxTE56M7zvew00TL+bw4s8IOKMvxCdIIyAfZyi6eagjm"
        );
        assert!(hash.verify(b"test12"));
    }

    #[test]
    fn empty_password_never_matches() {
        assert!(!PasswordHash::new(HashAlgorithm::Sha256, b"", [0; 4]).verify(b""));
    }

    #[test]
    fn invalid_base64_is_rejected_and_malformed_hash_never_matches() {
        let read = |text: &str| PasswordHash::from_base64(HashAlgorithm::Sha256, text);
        assert_eq!(read("not base64!"), Err(PasswordError::NotBase64));
        let other = PasswordHash::new(HashAlgorithm::Sha512, b"secret", [1; 4]);
        for text in ["", "AAAA", &other.to_base64()] {
            let kept = read(text).unwrap();
            assert_eq!(kept.to_base64(), text);
            assert!(!kept.verify(b"secret"), "{text}");
        }
    }
}
