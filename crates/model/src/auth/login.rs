//! Login requests and login counters, independent of the client protocol.

use std::fmt;

/// The protocol of a login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoginProtocol {
    /// AMQP 0-9-1.
    Amqp,
    /// The management API.
    Http,
}

/// The credentials that authenticate a user.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Credentials<'a> {
    /// A password.
    Password(&'a [u8]),
    /// A client certificate that has already been verified.
    Certificate,
}

/// Hides the password from debug output.
impl fmt::Debug for Credentials<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Password(_) => "Password(***)",
            Self::Certificate => "Certificate",
        })
    }
}

/// A login attempt.
#[derive(Clone, Copy, Debug)]
pub struct LoginRequest<'a> {
    /// The protocol.
    pub protocol: LoginProtocol,
    /// The user name.
    pub user: &'a str,
    /// The credentials.
    pub proof: Credentials<'a>,
    /// The client's address, without the port.
    pub address: &'a str,
    /// Whether the address is a loopback address.
    pub loopback: bool,
}

/// The login counters of one protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoginCounts {
    /// The protocol.
    pub protocol: LoginProtocol,
    /// Successful logins.
    pub succeeded: u64,
    /// Failed logins.
    pub failed: u64,
}
