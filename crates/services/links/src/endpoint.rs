//! The meaning of an AMQP URI to a link, which is that of RabbitMQ's Erlang client.
//!
//! No error quotes a part of a URI, because any part of a malformed URI may be a password.
// rabbitmq: uri-spec, uri-query-parameters

mod amqp10;
mod dial;
mod options;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use leveret_client::handshake::Mechanism;
use leveret_client::uri_syntax::{self, INVALID_IPV6, INVALID_PORT, UriParts};
use leveret_codec::SHORT_STRING_MAX;
use leveret_model::parameter::{ParameterValue, uris};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

pub(crate) use options::Options;

use crate::{Identity, LinkError};

/// The maximum number of URIs in a list. A longer list is rejected.
pub const URIS_MAX: usize = 64;

const DEFAULT_LOGIN: &str = "guest";
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// A broker, a vhost and the means to log in. `Display` and `Debug` omit the credentials and the
/// query.
#[derive(Clone, PartialEq, Eq)]
pub struct Endpoint {
    address: Address,
    user: Option<String>,
    password: Option<String>,
    vhost: Option<String>,
    options: Options,
    redacted: String,
}

#[derive(Clone, PartialEq, Eq)]
enum Address {
    Local(Identity),
    Remote { host: String, port: u16, is_tls: bool },
}

impl Endpoint {
    /// Parses a URI. One without a host names the local broker.
    ///
    /// # Errors
    /// Fails if the URI is malformed or a query parameter has an invalid value.
    pub fn parse(uri: &str) -> Result<Self, LinkError> {
        parse(uri).map_err(|reason| LinkError::new(format!("invalid URI: {reason}")))
    }

    /// Returns the local endpoint of a federated exchange or queue.
    #[must_use]
    pub fn downstream(vhost: &str) -> Self {
        Self {
            address: Address::Local(Identity::Downstream),
            user: None,
            password: None,
            vhost: Some(vhost.to_owned()),
            options: Options::default(),
            redacted: format!("amqp:///{}", utf8_percent_encode(vhost, RESERVED)),
        }
    }

    /// Returns whether this is the broker that runs the link.
    #[must_use]
    pub fn is_local(&self) -> bool {
        matches!(self.address, Address::Local(_))
    }

    /// Returns the vhost, which is `/` if the URI names none.
    #[must_use]
    pub fn vhost(&self) -> &str {
        self.vhost.as_deref().unwrap_or("/")
    }

    /// Sets the vhost if the URI names none.
    #[must_use]
    pub fn with_default_vhost(mut self, vhost: &str) -> Self {
        self.vhost.get_or_insert_with(|| vhost.to_owned());
        self
    }

    /// Returns the permissions of a connection to this endpoint, if it is local.
    pub(crate) fn local_identity(&self) -> Option<Identity> {
        match self.address {
            Address::Local(identity) => Some(identity),
            Address::Remote { .. } => None,
        }
    }

    pub(crate) fn options(&self) -> &Options {
        &self.options
    }

    /// Returns the user name and the password.
    pub(crate) fn login(&self) -> (&str, &str) {
        let user = self.user.as_deref().unwrap_or(DEFAULT_LOGIN);
        (user, self.password.as_deref().unwrap_or(DEFAULT_LOGIN))
    }

    /// Returns the acceptable SASL mechanisms, in order of preference.
    pub(crate) fn mechanisms(&self) -> &[Mechanism] {
        match self.address {
            Address::Local(Identity::Login) => &[Mechanism::Plain],
            Address::Local(_) => &[Mechanism::External],
            _ if self.options.mechanisms.is_empty() => &[Mechanism::Plain, Mechanism::AmqPlain],
            _ => &self.options.mechanisms,
        }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.redacted)
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.redacted)
    }
}

/// A non-empty list of alternative endpoints, and the one to try next. Clones share that position,
/// and comparisons ignore it.
#[derive(Clone, Debug)]
pub struct Endpoints {
    list: Vec<Endpoint>,
    next: Arc<AtomicUsize>,
}

impl Endpoints {
    /// Parses a URI or a list of URIs.
    ///
    /// # Errors
    /// Fails if a URI is invalid, or the list is empty or longer than [`URIS_MAX`].
    pub fn parse(value: &ParameterValue) -> Result<Self, LinkError> {
        let uris = value.as_list().unwrap_or_else(|| std::slice::from_ref(value));
        if uris.is_empty() || uris.len() > URIS_MAX {
            return Err(LinkError::new(format!("expected 1 to {URIS_MAX} URIs")));
        }
        let list = uris.iter().map(|uri| {
            let uri = uri.as_str().ok_or_else(|| LinkError::new("a URI must be a string"))?;
            Endpoint::parse(uri)
        });
        Ok(Self { list: list.collect::<Result<_, _>>()?, next: Arc::default() })
    }

    /// Sets the vhost of the URIs that name none.
    #[must_use]
    pub fn with_default_vhost(self, vhost: &str) -> Self {
        let list = self.list.into_iter().map(|endpoint| endpoint.with_default_vhost(vhost));
        Self { list: list.collect(), next: self.next }
    }

    /// Returns the first endpoint.
    #[must_use]
    pub fn first(&self) -> &Endpoint {
        &self.list[0]
    }

    /// Returns the endpoints in the order of the definition.
    pub fn iter(&self) -> impl Iterator<Item = &Endpoint> {
        self.list.iter()
    }

    /// Returns every endpoint once, starting after the one that was last taken. A broker that
    /// accepts connections but fails later therefore cannot hold the link.
    pub(crate) fn rotation(&self) -> Rotation<'_> {
        Rotation { endpoints: self, n_taken: 0, first: self.next.load(Ordering::Relaxed) }
    }
}

/// One pass over a list of endpoints.
pub(crate) struct Rotation<'a> {
    endpoints: &'a Endpoints,
    first: usize,
    n_taken: usize,
}

impl<'a> Iterator for Rotation<'a> {
    type Item = &'a Endpoint;

    fn next(&mut self) -> Option<&'a Endpoint> {
        let Endpoints { list, next } = self.endpoints;
        if self.n_taken == list.len() {
            return None;
        }
        let index = (self.first + self.n_taken) % list.len();
        self.n_taken += 1;
        next.store(index + 1, Ordering::Relaxed);
        list.get(index)
    }
}

impl From<Endpoint> for Endpoints {
    fn from(endpoint: Endpoint) -> Self {
        Self { list: vec![endpoint], next: Arc::default() }
    }
}

impl PartialEq for Endpoints {
    fn eq(&self, other: &Self) -> bool {
        self.list == other.list
    }
}

impl Eq for Endpoints {}

/// The error for an `@` that suggests a password with an unencoded `/`, `?` or `#`. Reading such a
/// URI by the rules would show parts of the password as the port and the vhost.
const STRAY_AT: &str = "percent-encode '/', '?', '#' and '@' in the credentials and the vhost";

/// The error for a vhost or file name that other errors would quote with the password in it.
const STRAY_PASSWORD: &str = "the query must start with '?' and separate its parameters with '&'";

fn parse(uri: &str) -> Result<Endpoint, String> {
    let parts = UriParts::split(uri)?;
    let UriParts { scheme, address: host_and_port, path, .. } = parts;
    let query = parts.query.unwrap_or_default();
    let is_tls = parts.is_tls();
    let rest = uri[scheme.len()..].to_ascii_lowercase();
    if ["amqp://", "amqps://"].iter().any(|scheme| rest.contains(scheme)) {
        return Err("one string has several URIs; write them as a list".into());
    }
    let has_authority = parts.user.is_some() || !host_and_port.is_empty();
    if parts.fragment.is_some_and(|it| it.contains('@')) || (has_authority && path.contains('@')) {
        return Err(STRAY_AT.into());
    }
    if uris::has_password_parameter(path) {
        return Err(STRAY_PASSWORD.into());
    }
    if uris::path_may_have_password(path, query) {
        return Err("the vhost looks like a login; percent-encode its ':' and '/'".into());
    }
    let options = Options::parse(query, host_and_port.is_empty())?;
    let password = parts.password.map(|password| decode(password, "the password")).transpose()?;
    let user = decode(parts.user.unwrap_or_default(), "the user name")?;
    let user = Some(user).filter(|user| !user.is_empty());
    let address = match split_host(host_and_port)? {
        (host, port) if !host.is_empty() => {
            Address::Remote { host, port: port.unwrap_or_else(|| parts.default_port()), is_tls }
        }
        (_, Some(_)) => return Err("a port requires a host".into()),
        _ if is_tls => return Err("amqps requires a host".into()),
        // RabbitMQ lets a name without a password act as that user, which would bypass the owner.
        _ if user.is_some() && password.is_some() => Address::Local(Identity::Login),
        _ => Address::Local(Identity::Owner),
    };
    let redacted = uris::without_credentials(&format!("{scheme}://{host_and_port}{path}"));
    let redacted = leveret_client::escape::line(&redacted).into_owned();
    Ok(Endpoint { address, user, password, vhost: vhost(path)?, options, redacted })
}

/// Returns the host and the port. Refuses an IPv6 zone, port 0, and a host that may be a login.
fn split_host(text: &str) -> Result<(String, Option<u16>), String> {
    let (host, port) = uri_syntax::split_address(text)?;
    let is_ipv6 = text.starts_with('[');
    if is_ipv6 && host.contains('%') {
        return Err(INVALID_IPV6.into());
    }
    let is_plain = is_ipv6 || uris::is_address(host);
    let host = decode(host, "the host")?;
    if host.len() > SHORT_STRING_MAX || !is_plain {
        return Err("the host is malformed".into());
    }
    if port == Some(0) {
        return Err(INVALID_PORT.into());
    }
    Ok((host, port))
}

/// Reads the path. No vhost has an empty name, so a lone `/` selects the default.
fn vhost(path: &str) -> Result<Option<String>, String> {
    let name = path.strip_prefix('/').unwrap_or(path);
    if name.contains('/') {
        return Err("write a '/' in the vhost as %2F".into());
    }
    check_escapes(name, "the vhost")?;
    Ok(Some(uri_syntax::decode_vhost(name)?).filter(|name| !name.is_empty()))
}

fn decode(text: &str, part: &str) -> Result<String, String> {
    check_escapes(text, part)?;
    uri_syntax::decode(text, part)
}

/// Refuses a `%` that starts no escape.
fn check_escapes(text: &str, part: &str) -> Result<(), String> {
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if !text.split('%').skip(1).all(is_escape) {
        return Err(format!("{part} has a malformed percent-encoding"));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
