//! The management API client. Connects to the control socket in a broker's data directory, or over
//! HTTP with a user name and password.

mod missing;
mod remote;

pub(crate) use missing::MissingNodes;
pub use remote::TlsOptions;
pub(crate) use remote::parse_url;

use crate::control_api::{APP_STOPPED, LOCAL_ONLY_PREFIX, SOCKET, UNREACHABLE};
use crate::failure::Failure;
use crate::reason;
use crate::socket_path::SocketPath;
use anyhow::bail;
use leveret_api::WARNING_HEADER;
use leveret_api::{ErrorBody, read, read_list, to_json};
use leveret_client::http::{
    self, HttpClient, HttpError, HttpOptions, HttpUrl, Method, Redirects, StatusCode, header,
};
use leveret_client::tls::TlsError;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio_rustls::rustls::ClientConfig;

/// The time limit for connecting. A request has none, because a backup or an import may take long.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// The broker's default data directory.
const DATA_DIR: &str = "./data";

/// The data directory of the Debian package.
const DATA_DIR_INSTALLED: &str = "/var/lib/leveret";

/// Maximum response size in bytes, enough for a list of several million queues. Guards against a
/// URL that is not a broker.
pub(crate) const RESPONSE_BYTES_MAX: usize = 2 * 1024 * 1024 * 1024;

/// Facts about this machine that depend on the broker's configuration rules. The binary resolves
/// them and passes them in.
#[derive(Clone, Debug, Default)]
pub struct LocalHost {
    /// The data directories that a broker started in this environment may use, most likely first.
    pub data_dirs: Vec<PathBuf>,
    /// The memory available to a process in bytes, including cgroup limits.
    pub memory_total: Option<u64>,
    /// Opens a way to the named node, if this machine has the cluster secret. The second argument
    /// is an Erlang cookie that replaces the configured one.
    pub open_tunnel: Option<OpenTunnel>,
}

type OpenTunnel = fn(&str, Option<&str>) -> Option<Tunnel>;

/// A directory whose control socket leads to another node for as long as this value lives.
pub type Tunnel = Box<dyn AsRef<Path>>;

/// The options that select a broker, and the client that sends requests to it.
#[derive(Clone, Debug, clap::Args)]
pub struct Target {
    /// Data directory of a broker on this machine [default: the first with a control socket among
    /// the directory set by the environment, ./data and /var/lib/leveret].
    #[arg(long, value_name = "DIR", env = "LEVERET_DATA_DIR", global = true)]
    data_dir: Option<PathBuf>,
    /// Management URL of a broker: http://USER:PASSWORD@HOST:15672, or https with port 15671.
    /// Overrides --data-dir.
    #[arg(long, value_name = "URL", env = "LEVERET_URL", hide_env_values = true, global = true)]
    url: Option<String>,
    #[command(flatten)]
    trust: TlsOptions,
    #[arg(skip)]
    host: LocalHost,
    /// The client for `url`, which is kept because it holds the CA certificates.
    #[arg(skip)]
    remote_client: OnceLock<HttpClient>,
    #[arg(skip)]
    missing: MissingNodes,
}

/// A management API request.
struct ApiRequest<'a> {
    method: Method,
    path: &'a str,
    body: Option<&'a Value>,
    /// The `x-reason` header: the close reason that the affected clients receive.
    reason: Option<&'a str>,
}

impl Target {
    /// Returns the broker at a management URL, which is parsed on each request.
    #[must_use]
    pub fn remote(url: &str, trust: TlsOptions) -> Self {
        let url = Some(url.to_owned());
        Self {
            data_dir: None,
            url,
            trust,
            host: LocalHost::default(),
            remote_client: OnceLock::new(),
            missing: MissingNodes::default(),
        }
    }

    /// Returns the broker on this machine, in `data_dir` or else in a directory of `host`.
    pub(crate) fn local(data_dir: Option<PathBuf>, host: LocalHost) -> Self {
        Self { data_dir, url: None, host, ..Self::remote("", TlsOptions::default()) }
    }

    /// Sets the directories that are searched when neither `--data-dir` nor `--url` is given.
    pub fn set_local_host(&mut self, host: LocalHost) {
        self.host = host;
    }

    /// Returns the memory of this machine in bytes.
    pub(crate) fn memory_total(&self) -> Option<u64> {
        self.host.memory_total
    }

    /// Returns the nodes that responses have left out.
    pub(crate) fn missing_nodes(&self) -> &MissingNodes {
        &self.missing
    }

    pub(crate) fn is_url(&self) -> bool {
        self.url.is_some()
    }

    /// Returns the host of the management URL, if there is one.
    pub(crate) fn remote_host(&self) -> Option<String> {
        let url = parse_url(self.url.as_deref()?).ok()?;
        url.as_url().host_str().map(str::to_owned)
    }

    /// Returns the directory of the control socket.
    pub(crate) fn directory(&self) -> PathBuf {
        let mut directory = self.socket();
        directory.pop();
        directory
    }

    /// Returns a target for the control socket in another directory.
    pub(crate) fn with_directory(&self, directory: &Path) -> Self {
        Self { data_dir: Some(directory.to_owned()), ..self.clone() }
    }

    /// See [`LocalHost::open_tunnel`].
    pub(crate) fn open_tunnel(&self, node: &str, cookie: Option<&str>) -> Option<Tunnel> {
        self.host.open_tunnel?(node, cookie)
    }

    /// Returns a target for another URL with the same TLS settings. The URL is parsed on each
    /// request.
    pub(crate) fn with_url(&self, url: &str) -> Self {
        Self { url: Some(url.to_owned()), remote_client: OnceLock::new(), ..self.clone() }
    }

    /// Returns the TLS client configuration, for use with AMQP connections.
    pub(crate) fn tls_config(&self) -> Result<Arc<ClientConfig>, TlsError> {
        self.trust.trust().client_config(None).map(Arc::new)
    }

    /// Sends a request and returns the response, whatever its status.
    async fn send(&self, request: ApiRequest<'_>) -> anyhow::Result<(StatusCode, Value)> {
        check_path(request.path)?;
        let (client, base, _socket) = self.client(request.path)?;
        let mut builder = client.request(request.method, &base.clone().with_path(request.path));
        if let Some(reason) = request.reason {
            builder = builder.header("x-reason", reason.as_bytes());
        }
        if let Some(body) = request.body {
            builder = builder.header(header::CONTENT_TYPE, "application/json");
            builder = builder.body(body.to_string());
        }
        let response = http::send(builder, RESPONSE_BYTES_MAX).await;
        let response = response.map_err(|error| self.explain(error, &base))?;
        self.missing.note(request.path, &response.headers);
        if let Some(warning) = response.headers.get(WARNING_HEADER) {
            let warning = String::from_utf8_lossy(warning.as_bytes());
            let _ =
                writeln!(std::io::stderr(), "warning: {}", leveret_client::escape::line(&warning));
        }
        let text = || Value::String(String::from_utf8_lossy(&response.body).into_owned());
        let body = if response.body.is_empty() {
            Value::Null
        } else {
            serde_json::from_slice(&response.body).unwrap_or_else(|_| text())
        };
        Ok((response.status, body))
    }

    /// Returns the client and the base URL for a request to `path`, and the control socket's path,
    /// which must outlive the request.
    fn client(&self, path: &str) -> anyhow::Result<(HttpClient, HttpUrl, Option<SocketPath>)> {
        let options = HttpOptions {
            trust: self.trust.trust(),
            identity: None,
            connect_timeout: CONNECT_TIMEOUT,
            timeout: None,
            // Commands block the runtime between requests, so a closed connection goes unnoticed.
            keep_alive: None,
            redirects: Redirects::SameRequest,
        };
        let Some(url) = &self.url else {
            let base = "http://localhost".parse()?;
            let socket = SocketPath::new(&self.socket())
                .map_err(|error| self.explain(HttpError::Connect(error.to_string()), &base))?;
            return Ok((HttpClient::unix(socket.as_path(), options)?, base, Some(socket)));
        };
        if path.starts_with(LOCAL_ONLY_PREFIX) {
            bail!(
                "this command needs the control socket; run it on the broker's machine with --data-dir instead of --url"
            );
        }
        let url = parse_url(url)?;
        if let Some(client) = self.remote_client.get() {
            return Ok((client.clone(), url, None));
        }
        let client = HttpClient::new(&url, options)?;
        Ok((self.remote_client.get_or_init(|| client).clone(), url, None))
    }

    /// Adds the broker's address and the remedy to a failed request.
    fn explain(&self, error: HttpError, url: &HttpUrl) -> anyhow::Error {
        let address = url.as_url().authority();
        let is_connect = matches!(error, HttpError::Connect(_) | HttpError::Timeout);
        let is_handshake = matches!(error, HttpError::Handshake(_));
        let error = anyhow::Error::new(error);
        if is_connect && self.url.is_none() {
            error.context(Failure::unavailable(format!(
                "no broker is listening at {}; pass its data directory with --data-dir, or its URL with --url",
                self.socket().display()
            )))
        } else if is_connect {
            error.context(Failure::unavailable(format!("cannot connect to a broker at {address}")))
        } else if is_handshake {
            error.context(format!(
                "TLS handshake with {address} failed; pass the CA that signed its certificate with --tls-ca-cert-file"
            ))
        } else {
            error.context("no response")
        }
    }

    fn socket(&self) -> PathBuf {
        if let Some(named) = &self.data_dir {
            return named.join(SOCKET);
        }
        let mut directories = self.host.data_dirs.clone();
        directories.extend([DATA_DIR, DATA_DIR_INSTALLED].map(PathBuf::from));
        let in_use = directories.iter().position(|directory| directory.join(SOCKET).exists());
        directories[in_use.unwrap_or(0)].join(SOCKET)
    }

    /// Sends a request and returns the JSON response body.
    ///
    /// # Errors
    /// Fails if the broker is unreachable or the status is not 2xx.
    pub async fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> anyhow::Result<Value> {
        self.send_checked(ApiRequest { method, path, body, reason: None }).await
    }

    async fn send_checked(&self, request: ApiRequest<'_>) -> anyhow::Result<Value> {
        let path = request.path;
        let (status, body) = self.send(request).await?;
        if status.is_success() { Ok(body) } else { Err(response_error(path, status, &body).into()) }
    }

    /// Sends a request without a body. Returns `None` if the status is 404.
    pub(crate) async fn call_optional(
        &self,
        method: Method,
        path: &str,
    ) -> anyhow::Result<Option<Value>> {
        match self.send(ApiRequest { method, path, body: None, reason: None }).await? {
            (status, body) if status.is_success() => Ok(Some(body)),
            (StatusCode::NOT_FOUND, _) => Ok(None),
            (status, body) => Err(response_error(path, status, &body).into()),
        }
    }

    /// Closes the connection at `path`. Its client receives `reason`.
    pub(crate) async fn close_connection(&self, path: &str, reason: &str) -> anyhow::Result<()> {
        let request = ApiRequest { method: Method::DELETE, path, body: None, reason: Some(reason) };
        self.send_checked(request).await.map(drop)
    }

    pub(crate) async fn get(&self, path: &str) -> anyhow::Result<Value> {
        self.call(Method::GET, path, None).await
    }

    /// Gets an object, of which absent and unknown fields are tolerated.
    pub(crate) async fn read<T: DeserializeOwned + Default>(
        &self,
        path: &str,
    ) -> anyhow::Result<T> {
        Ok(read(&self.get(path).await?))
    }

    /// Like [`Self::read`], for a list.
    pub(crate) async fn list<T: DeserializeOwned + Default>(
        &self,
        path: &str,
    ) -> anyhow::Result<Vec<T>> {
        Ok(read_list(&self.get(path).await?))
    }

    pub(crate) async fn post(&self, path: &str, body: &impl Serialize) -> anyhow::Result<Value> {
        self.call(Method::POST, path, Some(&to_json(body))).await
    }

    pub(crate) async fn put(&self, path: &str, body: &impl Serialize) -> anyhow::Result<()> {
        self.call(Method::PUT, path, Some(&to_json(body))).await.map(drop)
    }
}

/// Converts an error response into a [`Failure`] that names the cause.
fn response_error(path: &str, status: StatusCode, body: &Value) -> Failure {
    let ErrorBody { error, reason } = read(body);
    let reason = match (&reason, body) {
        // rabbitmq: an Erlang tuple
        (term, _) if term[0] == "no_such_user" => return Failure::not_found(path),
        // A proxy's error page says no more than its status.
        (Value::Null, Value::String(page)) if page.trim_start().starts_with('<') => String::new(),
        (Value::Null, Value::String(_)) => reason::describe(body, path),
        (term, _) => reason::describe(term, path),
    };
    match status {
        StatusCode::NOT_FOUND if matches!(&*reason, "" | "Not Found") => Failure::not_found(path),
        StatusCode::UNAUTHORIZED if reason == "Not_Authorized" => Failure::refused(
            "the broker rejected the user and password; pass them as \
             --url http://USER:PASSWORD@HOST:15672",
        ),
        // rabbitmq: requires_rabbit_app_running
        _ if error == APP_STOPPED => Failure::usage(reason),
        _ if error == UNREACHABLE => Failure::unavailable(reason),
        _ if reason.is_empty() => Failure::refused(format!("the broker responded with {status}")),
        _ => Failure::refused(reason),
    }
}

/// Refuses the names `.` and `..`. URLs resolve them even when escaped, so the request would act on
/// another object.
fn check_path(path: &str) -> Result<(), Failure> {
    let mut segments = path.split('?').next().unwrap_or_default().split('/');
    let is_dots = |segment| {
        let name: Vec<u8> = percent_encoding::percent_decode_str(segment).collect();
        name == b"." || name == b".."
    };
    if segments.any(is_dots) {
        return Err(Failure::usage(
            "the names '.' and '..' cannot be part of a URL; use an AMQP client or `curl --path-as-is`",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_a_url_would_resolve_are_refused() {
        assert!(check_path("/api/queues/%2F/%2E%2E").is_err());
        assert!(check_path("/api/queues/v/%2e/contents?a=b").is_err());
        assert!(check_path("/api/queues/%2E%2E%2E/a%2Eb?name=/..").is_ok());
    }
}
