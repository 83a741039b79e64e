//! A login, from wherever it comes.

use std::fmt;

/// By which protocol somebody logs in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoginProtocol {
    /// AMQP 0-9-1.
    Amqp,
    /// The management API.
    Http,
}

/// What proves a name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Credentials<'a> {
    /// A password.
    Password(&'a [u8]),
    /// A certificate that was verified before.
    Certificate,
}

/// Passwords are never shown, whoever prints a login.
impl fmt::Debug for Credentials<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Password(_) => "Password(***)",
            Self::Certificate => "Certificate",
        })
    }
}

/// Somebody who says a name and proves it.
#[derive(Clone, Copy, Debug)]
pub struct LoginRequest<'a> {
    /// By which protocol.
    pub protocol: LoginProtocol,
    /// The name.
    pub user: &'a str,
    /// What proves it.
    pub proof: Credentials<'a>,
    /// The address that it comes from, without a port.
    pub address: &'a str,
    /// Whether that is this machine.
    pub loopback: bool,
}

/// How many logins there were by a protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoginCounts {
    /// The protocol.
    pub protocol: LoginProtocol,
    /// Those that were let in.
    pub succeeded: u64,
    /// Those that were refused.
    pub failed: u64,
}
