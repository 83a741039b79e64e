//! The address of an LDAP server, and how a connection to it is opened and secured.

use super::connection::{Connection, RequestError, Stream};
use crate::remote::read_tls;
use crate::unusable;
use leveret_config::{ConfigError, LdapAuth, LdapTls};
use leveret_tls::{CommonName, ServerVerifier};
use std::fmt;
use std::net::Ipv6Addr;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use url::Url;

/// The values of `sni` that send no name.
const NO_SNI: [&str; 2] = ["none", "disable"];

pub(super) struct Server {
    host: String,
    port: u16,
    /// The TLS client, and the name that it sends and verifies.
    tls: Option<(TlsConnector, ServerName<'static>)>,
    starttls: bool,
}

/// Checks the settings of the servers, without reading files.
pub(super) fn validate(config: &LdapAuth) -> Result<(), ConfigError> {
    let addresses = addresses(config)?;
    if config.use_ssl || config.use_starttls {
        addresses
            .iter()
            .try_for_each(|(host, _)| server_name(host, &config.ssl_options).map(drop))?;
    }
    Ok(())
}

impl Server {
    /// Returns the configured servers.
    pub(super) fn all(config: &LdapAuth) -> Result<Vec<Self>, ConfigError> {
        let uses_tls = config.use_ssl || config.use_starttls;
        let options = &config.ssl_options;
        let connector = uses_tls.then(|| connector(options)).transpose()?;
        let server = |(host, port): (String, u16)| {
            let tls =
                connector.clone().map(|it| server_name(&host, options).map(|name| (it, name)));
            Ok(Self { tls: tls.transpose()?, host, port, starttls: config.use_starttls })
        };
        addresses(config)?.into_iter().map(server).collect()
    }

    pub(super) async fn connect(&self) -> Result<Connection, RequestError> {
        let socket = TcpStream::connect((&*self.host, self.port)).await?;
        socket.set_nodelay(true)?;
        let mut stream: Box<dyn Stream> = Box::new(socket);
        if let Some((connector, name)) = &self.tls {
            if self.starttls {
                stream = Connection::new(stream).start_tls().await?;
            }
            stream = Box::new(connector.connect(name.clone(), stream).await?);
        }
        Ok(Connection::new(stream))
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.tls.is_some() && !self.starttls { "ldaps" } else { "ldap" };
        if self.host.contains(':') {
            return write!(f, "{scheme}://[{}]:{}", self.host, self.port);
        }
        write!(f, "{scheme}://{}:{}", self.host, self.port)
    }
}

/// Returns the host and port of each server.
fn addresses(config: &LdapAuth) -> Result<Vec<(String, u16)>, ConfigError> {
    let key = "auth.ldap.servers";
    if config.servers.is_empty() {
        return Err(unusable(key, "the ldap backend needs at least one server"));
    }
    if config.use_ssl && config.use_starttls {
        return Err(unusable("auth.ldap.use_starttls", "cannot be combined with use_ssl"));
    }
    let address = |server: &String| {
        if server.parse::<Ipv6Addr>().is_ok() {
            return Some((server.clone(), config.port));
        }
        let url = Url::parse(&format!("ldap://{server}")).ok()?;
        let host = url.host_str()?.trim_matches(['[', ']']).to_owned();
        let port = url.port().unwrap_or(config.port);
        (!server.contains(['/', '@', '?', '#'])).then_some((host, port))
    };
    let addresses: Option<Vec<_>> = config.servers.iter().map(address).collect();
    addresses.ok_or_else(|| unusable(key, "expected HOST or HOST:PORT"))
}

fn server_name(host: &str, options: &LdapTls) -> Result<ServerName<'static>, ConfigError> {
    let (key, name) = match &*options.sni {
        sni if sni.is_empty() || NO_SNI.contains(&sni) => ("auth.ldap.servers", host),
        sni => ("auth.ldap.ssl_options.sni", sni),
    };
    ServerName::try_from(name.to_owned())
        .map_err(|_| unusable(key, format!("`{name}` is not a host name or an IP address")))
}

fn connector(options: &LdapTls) -> Result<TlsConnector, ConfigError> {
    let key = "auth.ldap.ssl_options";
    let (trust, identity) = read_tls(&options.common(), key)?;
    let common_name = if options.accept_common_name {
        CommonName::Accepted
    } else {
        CommonName::Refused("auth.ldap.ssl_options.accept_common_name")
    };
    let mut tls = ServerVerifier::new(&trust)
        .and_then(|verifier| verifier.with_common_name(common_name).client_config(None))
        .map_err(|error| unusable(key, error))?;
    if let Some(identity) = identity {
        identity.present(&mut tls);
    }
    tls.enable_sni = !NO_SNI.contains(&&*options.sni);
    Ok(Arc::new(tls).into())
}
