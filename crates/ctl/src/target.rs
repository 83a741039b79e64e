//! The management API client. Connects to the control socket in a broker's data directory, or over
//! HTTP with a user name and password.

mod remote;

use crate::control_api::{LOCAL_ONLY_PREFIX, SOCKET};
use crate::failure::Failure;
use anyhow::{Context as _, bail};
use axum::body::{Body, to_bytes};
use hyper::client::conn::http1;
use hyper::{Method, Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use leveret_client::tls::TlsError;
use leveret_management::WARNING;
use remote::{Remote, TlsOptions};
use serde_json::Value;
use std::io::Write as _;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;
use tokio_rustls::rustls::ClientConfig;

/// The broker's default data directory.
const DATA_DIR: &str = "./data";

/// The data directory of the Debian package.
const DATA_DIR_INSTALLED: &str = "/var/lib/leveret";

/// Maximum response size in bytes, enough for a list of several million queues. Guards against a
/// URL that is not a broker.
const RESPONSE_BYTES_MAX: usize = 2 * 1024 * 1024 * 1024;

/// Facts about this machine that depend on the broker's configuration rules. The binary resolves
/// them and passes them in.
#[derive(Clone, Debug, Default)]
pub struct LocalHost {
    /// The data directories that a broker started in this environment may use, most likely first.
    pub data_dirs: Vec<PathBuf>,
    /// The memory available to a process in bytes, including cgroup limits.
    pub memory_total: Option<u64>,
}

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
    /// Sets the directories that are searched when neither `--data-dir` nor `--url` is given.
    pub fn set_local_host(&mut self, host: LocalHost) {
        self.host = host;
    }

    /// Returns the memory of this machine in bytes.
    pub(crate) fn memory_total(&self) -> Option<u64> {
        self.host.memory_total
    }

    /// Returns a target for another URL with the same TLS settings. The URL is parsed on each
    /// request.
    pub(crate) fn with_url(&self, url: &str) -> Self {
        Self { url: Some(url.to_owned()), ..self.clone() }
    }

    /// Returns the TLS client configuration, for use with AMQP connections.
    pub(crate) fn tls_config(&self) -> Result<Arc<ClientConfig>, TlsError> {
        Ok(Arc::clone(self.trust.connector()?.config()))
    }

    /// Sends a request and returns the response, whatever its status.
    async fn send(&self, request: ApiRequest<'_>) -> anyhow::Result<(StatusCode, Value)> {
        if let Some(url) = &self.url {
            if request.path.starts_with(LOCAL_ONLY_PREFIX) {
                bail!(
                    "this command needs the control socket; run it on the broker's machine with --data-dir instead of --url"
                );
            }
            let remote = Remote::parse(url)?;
            let path = format!("{}{}", remote.prefix, request.path);
            let request = ApiRequest { path: &path, ..request };
            let stream = remote.connect().await?;
            let (host, login) = (&remote.address, remote.login.as_deref());
            if !remote.secure {
                return round_trip(stream, host, login, request).await;
            }
            let stream = remote.tls_handshake(stream, &self.trust).await?;
            return round_trip(stream, host, login, request).await;
        }
        let socket = self.socket();
        let stream = UnixStream::connect(&socket).await.with_context(|| {
            Failure::unavailable(format!(
                "no broker is listening at {}; pass its data directory with --data-dir, or its URL with --url",
                socket.display()
            ))
        })?;
        round_trip(stream, "localhost", None, request).await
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
}

/// Converts an error response into a [`Failure`] that names the cause.
fn response_error(path: &str, status: StatusCode, body: &Value) -> Failure {
    let reason = match (&body["reason"], body) {
        (Value::String(reason), _) | (Value::Null, Value::String(reason)) => reason.clone(),
        (Value::Null, _) => String::new(),
        // rabbitmq: an Erlang tuple
        (term, _) if term[0] == "no_such_user" => return Failure::not_found(path),
        (term, _) => term.to_string(),
    };
    match status {
        StatusCode::NOT_FOUND if matches!(&*reason, "" | "Not Found") => Failure::not_found(path),
        StatusCode::UNAUTHORIZED if reason == "Not_Authorized" => Failure::refused(
            "the broker rejected the user and password; pass them as \
             --url http://USER:PASSWORD@HOST:15672",
        ),
        _ if reason.is_empty() => Failure::refused(format!("the broker responded with {status}")),
        _ => Failure::refused(reason),
    }
}

async fn round_trip<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    stream: S,
    host: &str,
    login: Option<&str>,
    request: ApiRequest<'_>,
) -> anyhow::Result<(StatusCode, Value)> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    // The task ends when `sender` is dropped. Connection errors surface through the request.
    tokio::spawn(connection);
    let mut builder =
        Request::builder().method(request.method).uri(request.path).header(header::HOST, host);
    if let Some(login) = login {
        builder = builder.header(header::AUTHORIZATION, format!("Basic {login}"));
    }
    if let Some(reason) = request.reason {
        builder = builder.header("x-reason", reason);
    }
    let content = match request.body {
        Some(body) => {
            builder = builder.header(header::CONTENT_TYPE, "application/json");
            Body::from(body.to_string())
        }
        None => Body::empty(),
    };
    let response = sender.send_request(builder.body(content)?).await.context("no response")?;
    let status = response.status();
    if let Some(warning) = response.headers().get(WARNING) {
        let warning = String::from_utf8_lossy(warning.as_bytes());
        let _ = writeln!(std::io::stderr(), "warning: {}", leveret_client::escape::line(&warning));
    }
    let bytes = to_bytes(Body::new(response.into_body()), RESPONSE_BYTES_MAX).await?;
    let text = || Value::String(String::from_utf8_lossy(&bytes).into_owned());
    let body = if bytes.is_empty() {
        Value::Null
    } else {
        serde_json::from_slice(&bytes).unwrap_or_else(|_| text())
    };
    Ok((status, body))
}
