//! The broker that `leveret admin` addresses: its options, variables and configuration file, and
//! the requests to it.

use super::arguments::Invocation;
use crate::target::MissingNodes;
use anyhow::{Context as _, bail};
use bytes::Bytes;
use leveret_client::escape;
use leveret_client::http::{
    self, HttpClient, HttpOptions, HttpUrl, Identity, Method, Redirects, StatusCode, Trust, header,
};
use serde_json::Value;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The default of `--request-timeout`, in seconds.
const TIMEOUT_SECONDS: u64 = 120;

/// The variables of version 2, without the prefix `RABBITMQADMIN_`, and their options.
const VARIABLES: [(&str, &str); 10] = [
    ("API_PATH_PREFIX", "path-prefix"),
    ("BASE_URI", "base-uri"),
    ("CONFIG_FILE_PATH", "config"),
    ("NODE_ALIAS", "node"),
    ("PASSWORD", "password"),
    ("TARGET_HOST", "host"),
    ("TARGET_PORT", "port"),
    ("TARGET_VHOST", "vhost"),
    ("USERNAME", "username"),
    ("USE_TLS", "ssl"),
];

/// Fills the options that the command line leaves out from the environment, then from the file.
pub(super) fn add_defaults(invocation: &mut Invocation) -> anyhow::Result<()> {
    for (variable, option) in VARIABLES {
        if let Ok(value) = std::env::var(format!("RABBITMQADMIN_{variable}")) {
            invocation.set_default(option, &value);
        }
    }
    let usual = std::env::var_os("HOME").map(|home| Path::new(&home).join(".rabbitmqadmin.conf"));
    let named = invocation.option("config").map(PathBuf::from);
    let Some(file) = named.or_else(|| usual.filter(|file| file.is_file())) else { return Ok(()) };
    let bytes = std::fs::read(&file).with_context(|| format!("cannot read {}", file.display()))?;
    let name = invocation.option("node").unwrap_or("default").to_owned();
    match section(&bytes, &name) {
        Some(settings) => settings.iter().for_each(|(key, it)| invocation.set_default(key, it)),
        None if name == "default" => {}
        None => bail!("{} has no section [{name}]", file.display()),
    }
    Ok(())
}

/// Returns the settings of one section. Version 1 has INI files and version 2 has TOML files.
fn section(file: &[u8], name: &str) -> Option<Vec<(String, String)>> {
    let text = leveret_text::decode_text(file);
    if let Ok(file) = text.parse::<toml::Table>() {
        let plain =
            |value: &toml::Value| value.as_str().map_or_else(|| value.to_string(), Into::into);
        let settings = file.get(name)?.as_table()?.iter();
        return Some(settings.map(|(key, value)| (key.to_lowercase(), plain(value))).collect());
    }
    let header = format!("[{name}]");
    let mut lines = text.lines().map(str::trim).skip_while(|line| *line != header);
    lines.next()?;
    let lines = lines.take_while(|line| !line.starts_with('['));
    let settings = lines.filter_map(|line| line.split_once(['=', ':']));
    Some(settings.map(|(key, value)| (key.trim().to_lowercase(), value.trim().into())).collect())
}

/// An error response.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
struct Refusal {
    status: StatusCode,
    text: String,
}

pub(super) fn not_found(path: &str) -> anyhow::Error {
    Refusal { status: StatusCode::NOT_FOUND, text: format!("Not found: /api{path}") }.into()
}

pub(super) fn is_not_found(error: &anyhow::Error) -> bool {
    error.downcast_ref::<Refusal>().is_some_and(|it| it.status == StatusCode::NOT_FOUND)
}

/// A broker's HTTP API.
pub(super) struct Endpoint {
    client: HttpClient,
    base: HttpUrl,
    missing: MissingNodes,
}

impl Endpoint {
    pub(super) fn new(invocation: &Invocation) -> anyhow::Result<Self> {
        let base = base_url(invocation)?;
        let file = |name| invocation.option(name).map(Path::new);
        let trust = match file("ssl-ca-cert-file") {
            _ if invocation.has("ssl-insecure") => Trust::AnyCertificate,
            Some(path) => Trust::file_or_system(path, "--ssl-ca-cert-file"),
            None => Trust::System,
        };
        let identity = file("ssl-cert-file").map(|certificate| {
            let key = file("ssl-key-file").unwrap_or(certificate);
            Identity::read(("--ssl-cert-file", certificate), ("--ssl-key-file", key))
        });
        let seconds = invocation.option("request-timeout").map_or(Ok(TIMEOUT_SECONDS), str::parse);
        let timeout = Duration::from_secs(seconds.context("the timeout is not a number")?);
        let options = HttpOptions {
            trust,
            identity: identity.transpose()?,
            connect_timeout: timeout,
            timeout: Some(timeout),
            keep_alive: None,
            redirects: Redirects::SameRequest,
        };
        let client = HttpClient::direct(&base, options)?;
        Ok(Self { client, base, missing: MissingNodes::default() })
    }

    pub(super) fn host(&self) -> &str {
        self.base.as_url().host_str().unwrap_or_default()
    }

    /// Sends a request for a path below `/api` and returns the body of a successful response.
    pub(super) async fn send(
        &self,
        method: Method,
        path: &str,
        body: Option<Vec<u8>>,
    ) -> anyhow::Result<Bytes> {
        let url = self.base.clone().with_path(&format!("/api{path}"));
        let mut request = self.client.request(method, &url);
        if let Some(body) = body {
            request = request.header(header::CONTENT_TYPE, "application/json").body(body);
        }
        let response = http::send(request, crate::target::RESPONSE_BYTES_MAX).await;
        let address = self.base.as_url().authority();
        let response = response.with_context(|| format!("no response from {address}"))?;
        self.missing.note(&format!("/api{path}"), &response.headers);
        if let Some(warning) = response.headers.get(leveret_api::WARNING_HEADER) {
            let warning = String::from_utf8_lossy(warning.as_bytes());
            let _ = writeln!(std::io::stderr(), "warning: {}", escape::line(&warning));
        }
        let status = response.status;
        if status.is_success() {
            return Ok(response.body);
        }
        let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        let text = match (status, &body["reason"]) {
            (StatusCode::UNAUTHORIZED, _) => format!("Access refused: /api{path}"),
            (StatusCode::NOT_FOUND, _) => return Err(not_found(path)),
            (_, Value::Null) => format!("the broker responded with {status}"),
            (_, reason) => crate::reason::describe(reason, path),
        };
        Err(Refusal { status, text }.into())
    }

    /// Like [`Self::send`], with JSON both ways. An empty response is null.
    pub(super) async fn json(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> anyhow::Result<Value> {
        let response = self.send(method, path, body.map(|body| body.to_string().into())).await?;
        if response.is_empty() {
            return Ok(Value::Null);
        }
        serde_json::from_slice(&response).context("the response is not JSON")
    }
}

fn base_url(invocation: &Invocation) -> anyhow::Result<HttpUrl> {
    let option = |name, default| invocation.option(name).unwrap_or(default);
    let scheme = option("scheme", if invocation.has("ssl") { "https" } else { "http" });
    let host = option("host", "localhost");
    let host =
        if host.parse::<std::net::Ipv6Addr>().is_ok() { format!("[{host}]") } else { host.into() };
    let composed = format!("{scheme}://{host}:{}", option("port", "15672"));
    let url = crate::target::parse_url(invocation.option("base-uri").unwrap_or(&composed))?;
    let (user, password) = url
        .credentials()
        .unwrap_or_else(|| (option("username", "guest"), option("password", "guest")));
    // In version 2 the prefix includes `/api`.
    let prefix = option("path-prefix", "").trim_matches('/');
    let prefix = if prefix == "api" { "" } else { prefix.strip_suffix("/api").unwrap_or(prefix) };
    let root: HttpUrl = url.as_url().origin().ascii_serialization().parse()?;
    Ok(root.with_path(prefix).with_credentials(Some((user.to_owned(), password.to_owned()))))
}

#[cfg(test)]
mod tests {
    use super::super::arguments::tests::parse;
    use super::*;

    #[test]
    fn sections_are_read_from_ini_and_toml() {
        let expected = Some(vec![("password".to_owned(), "a=b".to_owned())]);
        assert_eq!(
            section(b"[a]\r\nport = 1\r\n[b]\r\nPassword = a=b\r\n[c]\r\nx=1", "b"),
            expected
        );
        assert_eq!(section(b"[b]\npassword = \"a=b\"\n", "b"), expected);
        assert_eq!(section(b"[b]\npassword = a\n", "c"), None);
        for text in ["\u{feff}[b]\r\npassword = a=b\r\n", "[b]\rpassword = 'a=b'"] {
            let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
            assert_eq!(section(text.as_bytes(), "b"), expected);
            assert_eq!(section(&utf16, "b"), expected);
        }
    }

    #[test]
    fn options_compose_the_url() {
        for (line, url, user) in [
            ("list", "http://localhost:15672/api", "guest"),
            ("-s -H ::1 -P 443 -u a --path-prefix /mq list", "https://[::1]/mq/api", "a"),
            ("-U http://b:c@broker:1/api list", "http://broker:1/api", "b"),
        ] {
            let base = base_url(&parse(line).unwrap()).unwrap().with_path("/api");
            assert_eq!((base.as_url().as_str(), base.credentials().unwrap().0), (url, user));
        }
    }
}
