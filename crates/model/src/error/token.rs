//! The reasons for which a bearer token is rejected.

/// The reason why a token is rejected. It is not disclosed to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The token cannot be parsed, has no valid expiry time, or has too many scopes.
    #[error("malformed token, no valid exp claim, or too many scopes")]
    Malformed,
    /// The token names an unknown signing key.
    #[error("unknown signing key (auth.oauth2.jwks_file, auth.oauth2.jwks_url)")]
    UnknownKey,
    /// The signature does not match the key, or its algorithm is not accepted.
    #[error("invalid signature, or an algorithm that is not accepted")]
    Signature,
    /// The token has expired.
    #[error("expired at timestamp {at} (current time {now})")]
    Expired {
        /// The expiry time, in seconds.
        at: u64,
        /// The current time, in seconds.
        now: u64,
    },
    /// The token is not valid yet.
    #[error("not valid yet")]
    NotYet,
    /// The audience does not include this broker.
    #[error("audience does not name this broker exactly once (auth.oauth2.resource_server_id)")]
    Audience,
    /// The issuer is not the trusted one.
    #[error("untrusted issuer (auth.oauth2.issuer)")]
    Issuer,
    /// The token has no user name claim.
    #[error("no user name claim (auth.oauth2.preferred_username_claims)")]
    NoUser,
}
