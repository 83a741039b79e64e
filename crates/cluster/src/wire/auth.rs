//! Mutual authentication with the cluster secret. Each side sends an HMAC over both nonces, so the
//! secret is never transmitted.

use super::ClusterId;
use ring::hmac::{Context, HMAC_SHA256, Key};
use serde::{Deserialize, Serialize};
use std::fmt;
use subtle::ConstantTimeEq as _;

/// A random challenge, generated for one connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nonce(pub [u8; 32]);

/// One end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The side that connected.
    Caller,
    /// The side that accepted.
    Called,
}

/// Proves that one side of one connection has the secret. It cannot be replayed on another
/// connection or by the other side.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthProof([u8; 32]);

impl fmt::Debug for AuthProof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Proof")
    }
}

impl AuthProof {
    /// Computes the proof of one side.
    #[must_use]
    pub fn new(
        secret: &[u8],
        cluster: ClusterId,
        side: Side,
        caller: Nonce,
        called: Nonce,
    ) -> Self {
        let role: &[u8] = match side {
            Side::Caller => b"leveret caller",
            Side::Called => b"leveret called",
        };
        Self(hmac(secret, &[role, &cluster.0.to_be_bytes(), &caller.0, &called.0]))
    }

    /// Compares two proofs in constant time.
    #[must_use]
    pub fn matches(&self, expected: &Self) -> bool {
        self.0.ct_eq(&expected.0).into()
    }
}

/// Computes the HMAC-SHA-256 of the concatenated `parts`.
fn hmac(key: &[u8], parts: &[&[u8]]) -> [u8; 32] {
    let mut context = Context::with_key(&Key::new(HMAC_SHA256, key));
    parts.iter().for_each(|part| context.update(part));
    let mut tag = [0; 32];
    tag.copy_from_slice(context.sign().as_ref());
    tag
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn hmac_matches_the_rfc_test_vectors() {
        // spec: RFC 4231, test cases 2 and 6
        let short = hmac(b"Jefe", &[b"what do ya want ", b"for nothing?"]);
        assert_eq!(hex(&short), "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843");
        let long = hmac(&[0xaa; 131], &[b"Test Using Larger Than Block-Size Key - Hash Key First"]);
        assert_eq!(hex(&long), "60e431591ee0b67f0d8a26aacbf5b77f8e0bc6213728c5140546040f0ee37f54");
    }

    #[test]
    fn proof_depends_on_secret_side_cluster_and_nonces() {
        let (a, b) = (Nonce([1; 32]), Nonce([2; 32]));
        let id = ClusterId(7);
        let proof = AuthProof::new(b"secret", id, Side::Caller, a, b);
        assert!(proof.matches(&AuthProof::new(b"secret", id, Side::Caller, a, b)));
        let others = [
            AuthProof::new(b"Secret", id, Side::Caller, a, b),
            AuthProof::new(b"secret", id, Side::Called, a, b),
            AuthProof::new(b"secret", ClusterId(8), Side::Caller, a, b),
            AuthProof::new(b"secret", id, Side::Caller, b, a),
        ];
        assert!(others.iter().all(|other| !proof.matches(other)));
    }
}
