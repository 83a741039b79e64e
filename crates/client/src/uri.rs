//! The meaning of `amqp://user:password@host:port/vhost` and `amqps://` URIs to the tools, which is
//! that of RabbitMQ's clients. Query parameters are not supported.

pub mod syntax;

use std::fmt;
use std::str::FromStr;

use self::syntax::{UriParts, decode, decode_vhost, split_address};
use crate::error::ClientError;

// spec: URL standard, forbidden host code point
const FORBIDDEN_IN_HOST: [char; 9] = ['\0', ' ', '<', '>', '[', '\\', ']', '^', '|'];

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
        read(text).map_err(|reason| ClientError::Uri(format!("invalid AMQP URI: {reason}")))
    }
}

fn read(text: &str) -> Result<Uri, String> {
    let parts = UriParts::split(text)?;
    if parts.query.or(parts.fragment).is_some() {
        return Err("query parameters are not supported".into());
    }
    let address = tidy_address(parts.address);
    let (host, port) = split_address(&address)?;
    let is_blank = host.is_empty() && !parts.address.is_empty() && !parts.address.starts_with(':');
    if is_blank || (!address.starts_with('[') && host.contains(FORBIDDEN_IN_HOST)) {
        return Err("the host is malformed".into());
    }
    let (user, password) = match parts.user {
        Some(user) => (user, parts.password.unwrap_or_default()),
        None => ("guest", "guest"),
    };
    Ok(Uri {
        secure: parts.is_tls(),
        host: decode(if host.is_empty() { "127.0.0.1" } else { host }, "the host")?,
        port: port.unwrap_or_else(|| parts.default_port()),
        user: decode(user, "the user name")?,
        password: decode(password, "the password")?,
        vhost: decode_vhost(parts.path.strip_prefix('/').unwrap_or("/"))?,
    })
}

/// Removes the text that the URL standard ignores: tabs, line breaks, trailing spaces, and an empty
/// port. A backslash ends a port.
fn tidy_address(address: &str) -> String {
    let address = address.trim_end_matches(|letter| letter <= ' ').replace(['\t', '\n', '\r'], "");
    let ipv6_end = if address.starts_with('[') { address.find(']').unwrap_or(0) } else { 0 };
    let Some(colon) = address[ipv6_end..].find(':').map(|at| ipv6_end + at) else { return address };
    let port_bytes = address[colon..].find('\\').unwrap_or(address.len() - colon);
    address[..if port_bytes == 1 { colon } else { colon + port_bytes }].to_owned()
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
        check("amqp://", "127.0.0.1", 5672, "guest", "guest", "/");
        check("amqp://:@:1/..", "127.0.0.1", 1, "", "", "..");
        check("amqp://u:a@b:\t é@ho%61st/a/b c", "hoast", 5672, "u", "a@b:\t é", "a/b c");
        check("amqp://[fe80::1%25eth0]:1", "fe80::1%eth0", 1, "guest", "guest", "/");
        check("amqp://u:100%@h:", "h", 5672, "u", "100%", "/");
        check("amqp://h:1 \r\n", "h", 1, "guest", "guest", "/");
    }

    #[test]
    fn rejects_malformed_uris() {
        for text in
            ["http://x", "amqp//x", "amqp://h:x", "amqp://[::1", "amqp://h/?a=b", "amqp://%ff"]
        {
            assert!(text.parse::<Uri>().is_err(), "{text}");
        }
        assert!("amqp:// ".parse::<Uri>().is_err() && "amqp://a b".parse::<Uri>().is_err());
    }

    #[test]
    fn brackets_ipv6_and_hides_the_password() {
        let uri: Uri = "amqp://u:secret@[::1]:5999/v".parse().unwrap();
        assert_eq!(uri.address(), "[::1]:5999");
        assert!(!format!("{uri:?}").contains("secret"));
    }
}
