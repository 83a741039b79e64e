//! Fetches the definitions of `definitions.url`.

use crate::config::definitions::{DefinitionsError, File};
use anyhow::Context as _;
use leveret_client::http::{self, HttpClient, HttpError, HttpOptions, HttpUrl, Method};
use leveret_config::{Config, DefinitionsTls, Verify};
use leveret_tls::{Identity, Restrictions, Trust, suites};
use std::path::PathBuf;
use std::time::Duration;

/// A request that is ready to be sent.
pub(crate) struct Download {
    client: HttpClient,
    url: HttpUrl,
    /// The URL without its credentials and query, for the log and for errors.
    name: PathBuf,
    body_bytes_max: usize,
}

impl Download {
    /// Checks the URL and reads the TLS files, without using the network. Returns `None` if no URL
    /// is configured.
    ///
    /// # Errors
    /// Fails if the URL or a file is unusable.
    pub(crate) fn new(config: &Config) -> Result<Option<Self>, DefinitionsError> {
        if config.definitions.url.is_empty() {
            return Ok(None);
        }
        let name = PathBuf::from(http::redact(&config.definitions.url));
        let prepared = Self::prepare(config, name.clone());
        prepared.map(Some).map_err(|error| unreadable(name, format!("{error:#}")))
    }

    fn prepare(config: &Config, name: PathBuf) -> anyhow::Result<Self> {
        let url: HttpUrl = config.definitions.url.parse()?;
        let tls = &config.definitions.tls;
        let trust = match tls.verify {
            Verify::VerifyPeer => {
                Trust::file_or_system(&tls.cacertfile, "definitions.tls.cacertfile")
            }
            Verify::VerifyNone => Trust::AnyCertificate,
        };
        let timeout = Duration::from_millis(config.definitions.timeout);
        let options = HttpOptions {
            trust,
            identity: identity(tls)?,
            connect_timeout: timeout,
            timeout: Some(timeout),
            keep_alive: None,
            ..HttpOptions::default()
        };
        let suites = suites::select(&[], &tls.ciphers).context("definitions.tls.ciphers")?;
        suites.warn_of_skipped();
        let restrictions = Restrictions { depth: tls.depth as usize, suites };
        let client = HttpClient::restricted(&url, options, restrictions)?;
        let body_bytes_max = config.management.max_body_size.0.try_into().unwrap_or(usize::MAX);
        Ok(Self { client, url, name, body_bytes_max })
    }

    /// Returns the document.
    ///
    /// # Errors
    /// Fails if there is no successful response within the limits.
    pub(super) async fn fetch(self) -> Result<File, DefinitionsError> {
        let request = self.client.request(Method::GET, &self.url);
        let reason = match http::send_for_document(request, self.body_bytes_max).await {
            Ok(response) if response.status.is_success() && response.body.is_empty() => {
                "the response is empty".to_owned()
            }
            Ok(response) if response.status.is_success() => {
                return Ok((self.name, response.body.into()));
            }
            Ok(response) => format!("the server responded with {}", response.status),
            Err(error @ HttpError::TooLarge(_)) => format!("{error} (management.max_body_size)"),
            Err(error @ HttpError::Timeout) => format!("{error} (definitions.timeout)"),
            Err(error) => error.to_string(),
        };
        Err(unreadable(self.name, reason))
    }
}

/// Reads the client certificate, if one is configured.
fn identity(tls: &DefinitionsTls) -> anyhow::Result<Option<Identity>> {
    if tls.certfile.as_os_str().is_empty() {
        return Ok(None);
    }
    let chain = leveret_tls::certificates("definitions.tls.certfile", &tls.certfile)?;
    let path = if tls.keyfile.as_os_str().is_empty() { &tls.certfile } else { &tls.keyfile };
    let place = format!("definitions.tls.keyfile {}", path.display());
    let text = std::fs::read(path).with_context(|| format!("cannot read {place}"))?;
    let key = leveret_tls::private_key_in(&text, &tls.password.0).with_context(|| {
        format!("{place} has no plain private key, and none that definitions.tls.password decrypts")
    })?;
    Ok(Some(Identity { chain, key }))
}

fn unreadable(path: PathBuf, reason: String) -> DefinitionsError {
    DefinitionsError::Unreadable { path, source: std::io::Error::other(reason) }
}
