//! Parses `amqp://user:password@host:port/vhost` and `amqps://` URIs as RabbitMQ's clients do.
//! Query parameters are not supported.

use std::fmt;
use std::str::FromStr;

use leveret_codec::SHORT_STRING_MAX;
use percent_encoding::{CONTROLS, percent_decode_str, utf8_percent_encode};
use url::Url;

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
        let (secure, default_port, rest) = match text.split_once("://") {
            Some(("amqp", rest)) => (false, 5672, rest),
            Some(("amqps", rest)) => (true, 5671, rest),
            _ => return Err(invalid("it must start with amqp:// or amqps://")),
        };
        if rest.contains(['?', '#']) {
            return Err(invalid("query parameters are not supported"));
        }
        // The vhost is a name, which the URL parser would change if it is `.` or `..`.
        let (authority, vhost) = rest.split_once('/').unwrap_or((rest, "%2F"));
        let vhost = decode(vhost)?;
        if vhost.len() > SHORT_STRING_MAX {
            return Err(invalid("the vhost is longer than 255 bytes"));
        }
        let (url, zone) = parse_authority(authority)?;
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        Ok(Self {
            secure,
            host: decode(&format!("{host}{zone}"))?,
            port: url.port().unwrap_or(default_port),
            user: decode(url.username())?,
            password: decode(url.password().unwrap_or_default())?,
            vhost,
        })
    }
}

/// Parses `user:password@host:port`, and returns it with the zone of an IPv6 host. Unlike a URL, an
/// AMQP URI may have such a zone or omit the host.
fn parse_authority(authority: &str) -> Result<(Url, &str), ClientError> {
    let (login, address) = authority.rsplit_once('@').unwrap_or(("guest:guest", authority));
    let (address, zone) = match (address.find('%'), address.find(']')) {
        (Some(start), Some(end)) if start < end => {
            (format!("{}{}", &address[..start], &address[end..]), &address[start..end])
        }
        _ if address.is_empty() || address.starts_with(':') => (format!("127.0.0.1{address}"), ""),
        _ => (address.to_owned(), ""),
    };
    // The URL parser would drop tabs and line breaks.
    let login = utf8_percent_encode(login, CONTROLS);
    let url = Url::parse(&format!("amqp://{login}@{address}"));
    Ok((url.map_err(|error| invalid(&error.to_string()))?, zone))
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
        check("amqp://", "127.0.0.1", 5672, "guest", "guest", "/");
        check("amqp://:@:1/..", "127.0.0.1", 1, "", "", "..");
        check("amqp://u:a@b:\t é@ho%61st/a/b c", "hoast", 5672, "u", "a@b:\t é", "a/b c");
        check("amqp://[fe80::1%25eth0]:1", "fe80::1%eth0", 1, "guest", "guest", "/");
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
