//! Connections to a remote broker: `--url` parsing and TLS certificate verification.

use crate::failure::Failure;
use anyhow::{Context as _, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use leveret_client::tls::{self, TlsError};
use percent_encoding::percent_decode_str;
use std::path::PathBuf;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::ServerName;

/// The system CA bundle on most Linux distributions.
const SYSTEM_CA_BUNDLE: &str = "/etc/ssl/certs/ca-certificates.crt";

/// Certificate verification options, named as in rabbitmqadmin.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct TlsOptions {
    /// PEM file with the CA certificates that verify the broker's TLS certificate.
    #[arg(
        long = "tls-ca-cert-file",
        alias = "ssl-ca-cert-file",
        value_name = "FILE",
        default_value = SYSTEM_CA_BUNDLE,
        global = true
    )]
    ca_file: PathBuf,
    /// Skip TLS certificate verification. An attacker on the network path can read the password.
    #[arg(short = 'k', long, alias = "ssl-insecure", global = true)]
    insecure: bool,
}

impl TlsOptions {
    pub(super) fn connector(&self) -> Result<TlsConnector, TlsError> {
        if self.insecure {
            return tls::insecure::connector();
        }
        tls::connector(&self.ca_file, "--tls-ca-cert-file")
    }
}

/// The parts of `--url`.
pub(super) struct Remote {
    /// Host and port.
    pub(super) address: String,
    /// The `management.path_prefix` of the broker: empty, or a path without a trailing slash.
    pub(super) prefix: String,
    /// Base64 credentials for HTTP basic authentication.
    pub(super) login: Option<String>,
    /// Whether the scheme is `https`.
    pub(super) secure: bool,
}

impl Remote {
    pub(super) fn parse(url: &str) -> anyhow::Result<Self> {
        let (secure, port, rest) = match url.split_once("://") {
            Some(("http", rest)) => (false, 15672, rest),
            Some(("https", rest)) => (true, 15671, rest),
            _ => bail!(
                "invalid broker URL {url}; expected http://USER:PASSWORD@HOST:PORT or https://..."
            ),
        };
        let (login, host) = match rest.rsplit_once('@') {
            Some((login, host)) => (Some(login), host),
            None => (None, rest),
        };
        // A URL copied from the web UI ends with `/#/`.
        let host = host.split_once('#').map_or(host, |(before, _)| before).trim_end_matches('/');
        let (host, prefix) = host.split_at(host.find('/').unwrap_or(host.len()));
        let has_port = host.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        let address = if has_port { host.to_owned() } else { format!("{host}:{port}") };
        let login = login.map(|login| {
            let (user, password) = login.split_once(':').unwrap_or((login, ""));
            let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
            STANDARD.encode(format!("{}:{}", decode(user), decode(password)))
        });
        Ok(Self { address, prefix: prefix.to_owned(), login, secure })
    }

    pub(super) async fn connect(&self) -> anyhow::Result<TcpStream> {
        let connected = TcpStream::connect(&*self.address).await;
        connected.with_context(|| {
            Failure::unavailable(format!("cannot connect to a broker at {}", self.address))
        })
    }

    /// Performs the TLS handshake, using the URL's host as the server name.
    pub(super) async fn tls_handshake(
        &self,
        stream: TcpStream,
        trust: &TlsOptions,
    ) -> anyhow::Result<TlsStream<TcpStream>> {
        let host = self.address.rsplit_once(':').map_or(&*self.address, |(host, _)| host);
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned())?;
        trust.connector()?.connect(name, stream).await.with_context(|| {
            format!(
                "TLS handshake with {} failed; pass the CA that signed its certificate with --tls-ca-cert-file",
                self.address
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_credentials_port_and_prefix() {
        let full = Remote::parse("http://a%40b:c:d@broker:1/").unwrap();
        assert_eq!(full.address, "broker:1");
        assert_eq!(full.login.as_deref(), Some(&*STANDARD.encode("a@b:c:d")));
        let bare = Remote::parse("http://broker").unwrap();
        assert_eq!((&*bare.address, bare.login, bare.secure), ("broker:15672", None, false));
        let secure = Remote::parse("https://broker").unwrap();
        assert_eq!((&*secure.address, secure.secure), ("broker:15671", true));
        let prefixed = Remote::parse("http://a:b/c@broker:1/mq/#/").unwrap();
        assert_eq!((&*prefixed.address, &*prefixed.prefix, &*full.prefix), ("broker:1", "/mq", ""));
        assert!(Remote::parse("amqp://broker").is_err());
    }
}
