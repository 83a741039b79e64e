//! The management API client. Connects to the control socket in a broker's data directory, or over
//! HTTP with a user name and password.

mod remote;

use crate::control_api::{HERE_ONLY, SOCKET};
use crate::failure::Failure;
use anyhow::{Context as _, bail};
use axum::body::{Body, to_bytes};
use hyper::client::conn::http1;
use hyper::{Method, Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use leveret_client::tls::TlsError;
use leveret_management::WARNING;
use remote::{Remote, Trust};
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
const ANSWER_BYTES_MAX: usize = 2 * 1024 * 1024 * 1024;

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
    #[arg(long, value_name = "URL", env = "LEVERET_URL", global = true)]
    url: Option<String>,
    #[command(flatten)]
    trust: Trust,
    #[arg(skip)]
    host: LocalHost,
}

/// A management API request.
struct Ask<'a> {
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
    pub(crate) fn elsewhere(&self, url: &str) -> Self {
        Self { url: Some(url.to_owned()), ..self.clone() }
    }

    /// Returns the TLS client configuration, for use with AMQP connections.
    pub(crate) fn tls(&self) -> Result<Arc<ClientConfig>, TlsError> {
        Ok(Arc::clone(self.trust.connector()?.config()))
    }

    /// Sends a request and returns the response, whatever its status.
    async fn ask(&self, ask: Ask<'_>) -> anyhow::Result<(StatusCode, Value)> {
        if let Some(url) = &self.url {
            if ask.path.starts_with(HERE_ONLY) {
                bail!(
                    "this command needs the control socket; run it on the broker's machine with --data-dir instead of --url"
                );
            }
            let remote = Remote::parse(url)?;
            let path = format!("{}{}", remote.prefix, ask.path);
            let ask = Ask { path: &path, ..ask };
            let stream = remote.connect().await?;
            let (host, login) = (&remote.address, remote.login.as_deref());
            if !remote.secure {
                return exchange(stream, host, login, ask).await;
            }
            let stream = remote.shake_hands(stream, &self.trust).await?;
            return exchange(stream, host, login, ask).await;
        }
        let socket = self.socket();
        let stream = UnixStream::connect(&socket).await.with_context(|| {
            Failure::unavailable(format!(
                "no broker is listening at {}; pass its data directory with --data-dir, or its URL with --url",
                socket.display()
            ))
        })?;
        exchange(stream, "localhost", None, ask).await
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
        self.demand(Ask { method, path, body, reason: None }).await
    }

    async fn demand(&self, ask: Ask<'_>) -> anyhow::Result<Value> {
        let path = ask.path;
        let (status, body) = self.ask(ask).await?;
        if status.is_success() { Ok(body) } else { Err(refusal(path, status, &body).into()) }
    }

    /// Sends a request without a body. Returns `None` if the status is 404.
    pub(crate) async fn find(&self, method: Method, path: &str) -> anyhow::Result<Option<Value>> {
        match self.ask(Ask { method, path, body: None, reason: None }).await? {
            (status, body) if status.is_success() => Ok(Some(body)),
            (StatusCode::NOT_FOUND, _) => Ok(None),
            (status, body) => Err(refusal(path, status, &body).into()),
        }
    }

    /// Closes the connection at `path`. Its client receives `reason`.
    pub(crate) async fn close(&self, path: &str, reason: &str) -> anyhow::Result<()> {
        let ask = Ask { method: Method::DELETE, path, body: None, reason: Some(reason) };
        self.demand(ask).await.map(drop)
    }

    pub(crate) async fn get(&self, path: &str) -> anyhow::Result<Value> {
        self.call(Method::GET, path, None).await
    }
}

/// Converts an error response into a [`Failure`] that names the cause.
fn refusal(path: &str, status: StatusCode, body: &Value) -> Failure {
    let reason = match (&body["reason"], body) {
        (Value::String(reason), _) | (Value::Null, Value::String(reason)) => reason.clone(),
        (Value::Null, _) => String::new(),
        // rabbitmq: an Erlang tuple
        (term, _) if term[0] == "no_such_user" => return Failure::missing(path),
        (term, _) => term.to_string(),
    };
    match status {
        StatusCode::NOT_FOUND if matches!(&*reason, "" | "Not Found") => Failure::missing(path),
        StatusCode::UNAUTHORIZED if reason == "Not_Authorized" => Failure::refused(
            "the broker rejected the user and password; pass them as \
             --url http://USER:PASSWORD@HOST:15672",
        ),
        _ if reason.is_empty() => Failure::refused(format!("the broker responded with {status}")),
        _ => Failure::refused(reason),
    }
}

async fn exchange<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    stream: S,
    host: &str,
    login: Option<&str>,
    ask: Ask<'_>,
) -> anyhow::Result<(StatusCode, Value)> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    // The task ends when `sender` is dropped. Connection errors surface through the request.
    tokio::spawn(connection);
    let mut request =
        Request::builder().method(ask.method).uri(ask.path).header(header::HOST, host);
    if let Some(login) = login {
        request = request.header(header::AUTHORIZATION, format!("Basic {login}"));
    }
    if let Some(reason) = ask.reason {
        request = request.header("x-reason", reason);
    }
    let content = match ask.body {
        Some(body) => {
            request = request.header(header::CONTENT_TYPE, "application/json");
            Body::from(body.to_string())
        }
        None => Body::empty(),
    };
    let response = sender.send_request(request.body(content)?).await.context("no response")?;
    let status = response.status();
    if let Some(warning) = response.headers().get(WARNING) {
        let warning = String::from_utf8_lossy(warning.as_bytes());
        let _unseen = writeln!(std::io::stderr(), "warning: {warning}");
    }
    let bytes = to_bytes(Body::new(response.into_body()), ANSWER_BYTES_MAX).await?;
    let text = || Value::String(String::from_utf8_lossy(&bytes).into_owned());
    let body = if bytes.is_empty() {
        Value::Null
    } else {
        serde_json::from_slice(&bytes).unwrap_or_else(|_| text())
    };
    Ok((status, body))
}
