//! Parses `amqp://user:password@host:port/vhost` and `amqps://` URIs as RabbitMQ's clients do.
//! Query parameters are not supported.

use std::fmt;
use std::str::FromStr;

use leveret_codec::SHORT_STRING_MAX;
use percent_encoding::percent_decode_str;

use crate::error::ClientError;

/// A broker address with credentials and a virtual host. `Debug` hides the password.
#[derive(Clone, PartialEq, Eq)]
pub struct Uri {
    /// Whether the scheme is `amqps`.
    pub secure: bool,
    /// Host name or IP address.
    pub host: String,
    /// TCP port.
    pub port: u16,
    /// User name.
    pub user: String,
    /// Password.
    pub password: String,
    /// Virtual host.
    pub vhost: String,
}

impl Uri {
    /// Returns this URI with another virtual host.
    pub fn with_vhost(&self, vhost: &str) -> Self {
        Self { vhost: vhost.to_owned(), ..self.clone() }
    }

    /// Returns `host:port`, for display and name resolution.
    pub fn address(&self) -> String {
        if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }
}

impl fmt::Debug for Uri {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.secure { "amqps" } else { "amqp" };
        write!(f, "{scheme}://{}:***@{}/{}", self.user, self.address(), self.vhost)
    }
}

// rabbitmq: uri-spec
impl FromStr for Uri {
    type Err = ClientError;

    fn from_str(text: &str) -> Result<Self, ClientError> {
        let (secure, port, rest) = match text.split_once("://") {
            Some(("amqp", rest)) => (false, 5672, rest),
            Some(("amqps", rest)) => (true, 5671, rest),
            _ => return Err(invalid("it must start with amqp:// or amqps://")),
        };
        if rest.contains(['?', '#']) {
            return Err(invalid("query parameters are not supported"));
        }
        let (authority, vhost) = match rest.split_once('/') {
            Some((authority, vhost)) => (authority, decode(vhost)?),
            None => (rest, "/".to_owned()),
        };
        let (login, address) = match authority.rsplit_once('@') {
            Some((login, address)) => (login, address),
            None => ("guest:guest", authority),
        };
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let (host, port) = split_address(address, port)?;
        if vhost.len() > SHORT_STRING_MAX {
            return Err(invalid("the vhost is longer than 255 bytes"));
        }
        Ok(Self { secure, host, port, user: decode(user)?, password: decode(password)?, vhost })
    }
}

fn split_address(address: &str, default_port: u16) -> Result<(String, u16), ClientError> {
    let (host, port) = match address.strip_prefix('[') {
        Some(v6) => {
            let Some((host, after)) = v6.split_once(']') else {
                return Err(invalid("the ']' of the IPv6 address is missing"));
            };
            (host, after.strip_prefix(':'))
        }
        None => address.split_once(':').map_or((address, None), |(host, port)| (host, Some(port))),
    };
    let port = match port {
        None => default_port,
        Some(port) => port.parse().map_err(|_| invalid("the port is not a number up to 65535"))?,
    };
    let host = if host.is_empty() { "127.0.0.1" } else { host };
    Ok((decode(host)?, port))
}

fn decode(text: &str) -> Result<String, ClientError> {
    match percent_decode_str(text).decode_utf8() {
        Ok(text) => Ok(text.into_owned()),
        Err(_) => Err(invalid("a %-escape is not UTF-8")),
    }
}

fn invalid(reason: &str) -> ClientError {
    ClientError::Uri(format!("invalid AMQP URI: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, host: &str, port: u16, user: &str, password: &str, vhost: &str) {
        let uri: Uri = text.parse().unwrap();
        assert_eq!(
            (
                uri.host.as_str(),
                uri.port,
                uri.user.as_str(),
                uri.password.as_str(),
                uri.vhost.as_str()
            ),
            (host, port, user, password, vhost),
            "{text}"
        );
    }

    #[test]
    fn parses_parts_and_applies_defaults() {
        check("amqp://guest:guest@127.0.0.1:5672/%2f", "127.0.0.1", 5672, "guest", "guest", "/");
        check("amqp://localhost", "localhost", 5672, "guest", "guest", "/");
        check("amqps://localhost", "localhost", 5671, "guest", "guest", "/");
        check("amqp://u%40x:p%3Aw@h:1/a%2Fb", "h", 1, "u@x", "p:w", "a/b");
        check("amqp://u@[::1]:5999/", "::1", 5999, "u", "", "");
        check("amqp://[::1]", "::1", 5672, "guest", "guest", "/");
    }

    #[test]
    fn rejects_malformed_uris() {
        for text in
            ["http://x", "amqp//x", "amqp://h:x", "amqp://[::1", "amqp://h/?a=b", "amqp://%ff"]
        {
            assert!(text.parse::<Uri>().is_err(), "{text}");
        }
    }

    #[test]
    fn brackets_ipv6_and_hides_the_password() {
        let uri: Uri = "amqp://u:secret@[::1]:5999/v".parse().unwrap();
        assert_eq!(uri.address(), "[::1]:5999");
        assert!(!format!("{uri:?}").contains("secret"));
    }
}
