//! The password-based encryption of RabbitMQ's configuration values.
//!
//! A value is a salt, an initialisation vector and a ciphertext with PKCS #7 padding.
//! Its key comes from PBKDF2.

// rabbitmq: rabbitmqctl encode

use aes::{Aes128, Aes192, Aes256};
use blowfish::Blowfish;
use cbc::cipher::block_padding::NoPadding;
use cbc::cipher::{BlockCipherEncrypt as _, BlockModeDecrypt, KeyInit as _, KeyIvInit};
use des::TdesEde3;
use ring::pbkdf2;
use std::num::NonZeroU32;

const SALT_BYTES: usize = 16;

/// Blowfish takes keys of many lengths; this is the one that Erlang reports.
const BLOWFISH_KEY_BYTES: usize = 16;

const BLOWFISH_BLOCK_BYTES: usize = 8;

/// Older releases of RabbitMQ pad AES-256 to 32 bytes, which is two blocks.
const PADDING_BYTES_MAX: u8 = 32;

/// The parameters of an encryption.
#[derive(Clone, Copy)]
pub(super) struct Scheme {
    pub(super) cipher: Cipher,
    pub(super) hash: pbkdf2::Algorithm,
    pub(super) iterations: NonZeroU32,
}

#[derive(Clone, Copy)]
pub(super) enum Cipher {
    Aes128,
    Aes192,
    Aes256,
    BlowfishCfb,
    TripleDes,
}

impl Cipher {
    pub(super) const NAMES: &str =
        "aes_128_cbc, aes_192_cbc, aes_256_cbc, blowfish_cfb64 or des_ede3_cbc";

    /// Finds a cipher by its name in Erlang, which was another before OTP 22.
    pub(super) fn named(name: &str) -> Option<Self> {
        match name {
            "aes_128_cbc" | "aes_cbc128" | "aes_cbc" => Some(Self::Aes128),
            "aes_192_cbc" => Some(Self::Aes192),
            "aes_256_cbc" | "aes_cbc256" => Some(Self::Aes256),
            "blowfish_cfb64" => Some(Self::BlowfishCfb),
            "des_ede3_cbc" | "des3_cbc" => Some(Self::TripleDes),
            _ => None,
        }
    }
}

pub(super) const HASH_NAMES: &str = "sha, sha256, sha384 or sha512";

/// Finds a hash function by its name in Erlang.
pub(super) fn hash_named(name: &str) -> Option<pbkdf2::Algorithm> {
    match name {
        "sha" => Some(pbkdf2::PBKDF2_HMAC_SHA1),
        "sha256" => Some(pbkdf2::PBKDF2_HMAC_SHA256),
        "sha384" => Some(pbkdf2::PBKDF2_HMAC_SHA384),
        "sha512" => Some(pbkdf2::PBKDF2_HMAC_SHA512),
        _ => None,
    }
}

impl Scheme {
    /// Returns the plaintext, or `None` if the length or the padding is wrong. The format has no
    /// authentication, so a wrong passphrase occasionally gives arbitrary bytes.
    pub(super) fn decrypt(&self, passphrase: &[u8], value: &[u8]) -> Option<Vec<u8>> {
        match self.cipher {
            Cipher::Aes128 => self.decrypt_with::<cbc::Decryptor<Aes128>>(passphrase, value),
            Cipher::Aes192 => self.decrypt_with::<cbc::Decryptor<Aes192>>(passphrase, value),
            Cipher::Aes256 => self.decrypt_with::<cbc::Decryptor<Aes256>>(passphrase, value),
            Cipher::BlowfishCfb => self.decrypt_blowfish(passphrase, value),
            Cipher::TripleDes => self.decrypt_with::<cbc::Decryptor<TdesEde3>>(passphrase, value),
        }
    }

    fn decrypt_with<D: KeyIvInit + BlockModeDecrypt>(
        &self,
        passphrase: &[u8],
        value: &[u8],
    ) -> Option<Vec<u8>> {
        let (salt, rest) = value.split_at_checked(SALT_BYTES)?;
        let (vector, ciphertext) = rest.split_at_checked(D::iv_size())?;
        let mut key = vec![0; D::key_size()];
        pbkdf2::derive(self.hash, self.iterations, salt, passphrase, &mut key);
        let decryptor = D::new_from_slices(&key, vector).ok()?;
        without_padding(&decryptor.decrypt_padded_vec::<NoPadding>(ciphertext).ok()?)
    }

    /// In CFB mode, each block is masked with the encryption of the one before it. The first block
    /// is the initialisation vector, and the last may be short.
    fn decrypt_blowfish(&self, passphrase: &[u8], value: &[u8]) -> Option<Vec<u8>> {
        let salt = value.get(..SALT_BYTES)?;
        let mut key = [0; BLOWFISH_KEY_BYTES];
        pbkdf2::derive(self.hash, self.iterations, salt, passphrase, &mut key);
        let cipher: Blowfish = Blowfish::new_from_slice(&key).ok()?;
        let blocks = value[SALT_BYTES..].chunks(BLOWFISH_BLOCK_BYTES);
        let mut padded = Vec::new();
        for (previous, block) in blocks.clone().zip(blocks.skip(1)) {
            let mut mask: [u8; BLOWFISH_BLOCK_BYTES] = previous.try_into().ok()?;
            cipher.encrypt_block((&mut mask).into());
            padded.extend(block.iter().zip(mask).map(|(byte, mask)| byte ^ mask));
        }
        without_padding(&padded)
    }
}

fn without_padding(padded: &[u8]) -> Option<Vec<u8>> {
    let n_added = padded.last().copied().filter(|n| (1..=PADDING_BYTES_MAX).contains(n))?;
    padded.strip_suffix(&*vec![n_added; n_added.into()]).map(<[u8]>::to_vec)
}
