//! The syntax of AMQP URIs, for the tools and the links.
//!
//! It applies no defaults, because they differ: a URI without a host means loopback to a tool, and
//! the local broker to a link. No error quotes a part of a URI, which may be a password.
// rabbitmq: uri-spec

use std::net::Ipv6Addr;

use leveret_codec::SHORT_STRING_MAX;
use percent_encoding::percent_decode_str;

/// The error for a port that is malformed or out of range.
pub const INVALID_PORT: &str = "the port must be a number from 1 to 65535";

/// The error for malformed text in square brackets.
pub const INVALID_IPV6: &str = "the IPv6 address is malformed";

/// The parts of `scheme://user:password@address/path?query#fragment`, still percent-encoded.
#[derive(Clone, Copy)]
pub struct UriParts<'a> {
    /// `amqp` or `amqps`, in any case.
    pub scheme: &'a str,
    /// The user name, if there is an `@`.
    pub user: Option<&'a str>,
    /// The password, if a `:` follows the user name.
    pub password: Option<&'a str>,
    /// The host and the port, for [`split_address`].
    pub address: &'a str,
    /// The path with its leading `/`, or nothing.
    pub path: &'a str,
    /// The text after `?`.
    pub query: Option<&'a str>,
    /// The text after `#`.
    pub fragment: Option<&'a str>,
}

impl<'a> UriParts<'a> {
    /// Splits a URI. A password may contain `@` and `:`.
    ///
    /// # Errors
    /// Fails if the scheme is not that of AMQP.
    pub fn split(text: &'a str) -> Result<Self, &'static str> {
        let (scheme, rest) = text.split_once("://").unwrap_or_default();
        if !["amqp", "amqps"].iter().any(|known| scheme.eq_ignore_ascii_case(known)) {
            return Err("it must start with amqp:// or amqps://");
        }
        let (rest, fragment) = cut(rest, '#');
        let (rest, query) = cut(rest, '?');
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let (login, address) = match authority.rsplit_once('@') {
            Some((login, address)) => (Some(cut(login, ':')), address),
            None => (None, authority),
        };
        let (user, password) = login.unzip();
        Ok(Self { scheme, user, password: password.flatten(), address, path, query, fragment })
    }

    /// Returns whether the scheme is `amqps`.
    pub fn is_tls(&self) -> bool {
        self.scheme.eq_ignore_ascii_case("amqps")
    }

    /// Returns the port of the scheme.
    pub fn default_port(&self) -> u16 {
        if self.is_tls() { 5671 } else { 5672 }
    }
}

/// Splits an address into its host, still percent-encoded, and its port. An IPv6 host loses its
/// brackets and keeps its zone.
///
/// # Errors
/// Fails if an IPv6 address or the port is malformed.
pub fn split_address(address: &str) -> Result<(&str, Option<u16>), &'static str> {
    let (host, port) = match address.strip_prefix('[') {
        Some(rest) => rest
            .split_once(']')
            .filter(|(host, _)| cut(host, '%').0.parse::<Ipv6Addr>().is_ok())
            .ok_or(INVALID_IPV6)?,
        None => address.split_at(address.find(':').unwrap_or(address.len())),
    };
    if port.is_empty() {
        return Ok((host, None));
    }
    let port = port.strip_prefix(':').and_then(|port| port.parse().ok());
    Ok((host, Some(port.ok_or(INVALID_PORT)?)))
}

/// Decodes one part, whose name `part` is for the error. A `%` that starts no escape stays.
///
/// # Errors
/// Fails if the result is not UTF-8.
pub fn decode(text: &str, part: &str) -> Result<String, String> {
    let decoded = percent_decode_str(text).decode_utf8();
    decoded.map(Into::into).map_err(|_| format!("{part} is not UTF-8"))
}

/// Decodes the name of a vhost.
///
/// # Errors
/// Fails if the name is not UTF-8 or does not fit `connection.open`.
pub fn decode_vhost(text: &str) -> Result<String, String> {
    let name = decode(text, "the vhost")?;
    if name.len() > SHORT_STRING_MAX {
        return Err(format!("the vhost is longer than {SHORT_STRING_MAX} bytes"));
    }
    Ok(name)
}

/// Returns the text before the first `separator`, and the text after it if there is one.
fn cut(text: &str, separator: char) -> (&str, Option<&str>) {
    text.split_once(separator).map_or((text, None), |(before, after)| (before, Some(after)))
}
