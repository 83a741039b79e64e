//! Access to another node's control routes through its peer port, for any program that has the
//! cluster secret. Nodes use it to form a cluster, and `leveret ctl --node` to reach another host.

use super::settings::ClusterSettings;
use super::standing::{EXPECTED, Rank, STANDING, Standing};
use crate::clock::Clock;
use crate::config::formation::{DEFAULT_PORT, address_of, host_of, port_of};
use crate::net::http;
use crate::random::random;
use axum::body::{Body, to_bytes};
use axum::http::StatusCode;
use axum::{Json, Router};
use hyper::client::conn::http1;
use hyper::{Request, header};
use hyper_util::rt::TokioIo;
use leveret_cluster::ids::NodeId;
use leveret_cluster::transport::{HandshakeError, Stream, StreamHandler, open_control_stream};
use leveret_config::Config;
use leveret_ctl::SocketPath;
use leveret_ctl::control_api::{SOCKET, UNREACHABLE};
use leveret_management::Client;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;

/// How long a node may take to tell its standing, and to change its cluster's membership.
const STANDING_TIMEOUT: Duration = Duration::from_secs(5);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);

/// The size limit of a response in bytes. A larger one counts as no response.
const RESPONSE_BYTES_MAX: usize = 64 * 1024;

/// The ports of several nodes on one host, by RabbitMQ's convention.
const USUAL_PORTS: Range<u16> = DEFAULT_PORT..DEFAULT_PORT + 8;

/// Serves control streams with the control socket's current router.
pub(super) struct ControlService {
    pub(super) router: watch::Receiver<Router>,
    pub(super) closing: watch::Receiver<bool>,
}

impl StreamHandler for ControlService {
    fn serve(&self, _from: NodeId, stream: Stream) {
        let router = self.router.borrow().clone();
        let closing = self.closing.clone();
        tokio::spawn(http::serve(stream, Client::Trusted, router, closing));
    }
}

/// A failed request to another node.
#[derive(Debug, thiserror::Error)]
pub(super) enum CallError {
    #[error(transparent)]
    Connect(#[from] HandshakeError),
    #[error("the node at {address}: {reason}")]
    Failed { address: String, reason: String },
}

impl CallError {
    /// Returns the address of a node that closed the connection during the handshake, as release
    /// 0.1.0 does. Such a node may still accept a join request.
    pub(super) fn older_release(&self) -> Option<&str> {
        match self {
            Self::Connect(HandshakeError::Unreached { address, reason }) => {
                reason.contains("closed").then_some(address.as_str())
            }
            _ => None,
        }
    }
}

/// Asks the node at `address` for its standing. A node that looks for a cluster passes its rank.
pub(super) async fn standing(
    settings: &ClusterSettings,
    address: &str,
    rank: Option<Rank>,
) -> Result<Standing, CallError> {
    request(settings, address, STANDING, Some(json!(rank)), STANDING_TIMEOUT).await
}

/// Tells the node at `address` that this member misses a peer there.
pub(super) async fn expect(settings: &ClusterSettings, address: &str) -> Result<(), CallError> {
    let own_address = json!(&*settings.address);
    request(settings, address, EXPECTED, Some(own_address), STANDING_TIMEOUT).await
}

/// Reads a control route of the node at `address`.
pub(super) async fn get<T: DeserializeOwned>(
    settings: &ClusterSettings,
    address: &str,
    path: &str,
) -> Result<T, CallError> {
    request(settings, address, path, None, STANDING_TIMEOUT).await
}

/// Asks the node at `address` to change its cluster's membership.
pub(super) async fn change<T: DeserializeOwned>(
    settings: &ClusterSettings,
    address: &str,
    path: &str,
    body: impl Serialize,
) -> Result<T, CallError> {
    request(settings, address, path, Some(json!(body)), CHANGE_TIMEOUT).await
}

async fn request<T: DeserializeOwned>(
    settings: &ClusterSettings,
    address: &str,
    path: &str,
    body: Option<Value>,
    within: Duration,
) -> Result<T, CallError> {
    let stream = open_control_stream(&settings.identity, address).await?;
    let exchanged = tokio::time::timeout(within, exchange(stream, path, body)).await;
    let failed = |reason| CallError::Failed { address: address.to_owned(), reason };
    exchanged.map_err(|_| failed("timed out".into()))?.map_err(|error| failed(error.to_string()))
}

/// Sends a POST request, or a GET request if there is no body.
async fn exchange<T: DeserializeOwned>(
    stream: Stream,
    path: &str,
    body: Option<Value>,
) -> anyhow::Result<T> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    // The connection task ends when `sender` is dropped. Its errors surface in the request.
    tokio::spawn(connection);
    let (request, body) = match body {
        Some(body) => (Request::post(path), Body::from(body.to_string())),
        None => (Request::get(path), Body::empty()),
    };
    let request = request.header(header::HOST, "node");
    let request = request.header(header::CONTENT_TYPE, "application/json");
    let response = sender.send_request(request.body(body)?).await?;
    let status = response.status();
    let body = to_bytes(Body::new(response.into_body()), RESPONSE_BYTES_MAX).await?;
    if !status.is_success() {
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        anyhow::bail!("{}", body["reason"].as_str().unwrap_or(status.as_str()));
    }
    Ok(serde_json::from_slice(&body)?)
}

/// Finds the node `NAME@HOST` or `HOST:PORT`, and returns its address and standing. Erlang would
/// ask epmd for the port; this tries the local node's port and the conventional ones.
pub(super) async fn locate(
    settings: &ClusterSettings,
    name: &str,
) -> Result<(String, Standing), CallError> {
    let own_port = port_of(&settings.address).unwrap_or(DEFAULT_PORT);
    let first = address_of(name, own_port);
    let found = standing(settings, &first, None).await;
    let is_neighbour = host_of(name) == host_of(&settings.identity.name);
    let is_wanted = |standing: &Standing| !is_neighbour || standing.rank.name == name;
    let has_port = port_of(host_of(name)).is_some();
    if !has_port && USUAL_PORTS.contains(&own_port) && !found.as_ref().is_ok_and(is_wanted) {
        let others = USUAL_PORTS.take(if is_neighbour { USUAL_PORTS.len() } else { 1 });
        for address in others.filter(|port| *port != own_port).map(|port| address_of(name, port)) {
            if let Ok(standing) = standing(settings, &address, None).await
                && is_wanted(&standing)
            {
                return Ok((address, standing));
            }
        }
    }
    match found? {
        standing if has_port || is_wanted(&standing) => Ok((first, standing)),
        Standing { rank, .. } => Err(CallError::Failed {
            address: first,
            reason: format!(
                "it is {}; name the port of the other node, as in {name}:PORT",
                rank.name
            ),
        }),
    }
}

/// A private directory with a control socket that leads to another node. Dropping it removes it.
pub(crate) struct Tunnel(PathBuf);

impl Tunnel {
    /// Opens a tunnel to the node `name` on the current runtime. Returns `None` if `config` is that
    /// node's own, or has no cluster secret.
    pub(crate) fn open(config: &Config, name: &str) -> Option<Self> {
        if name == config.node_name || !name.contains(['@', ':']) {
            return None;
        }
        let settings = super::settings::settings(config, &Arc::new(Clock::start())).ok()?;
        let unique = u64::from_le_bytes(random());
        let directory = std::env::temp_dir().join(format!("leveret-{unique:016x}"));
        std::fs::DirBuilder::new().mode(0o700).create(&directory).ok()?;
        let tunnel = Self(directory);
        let socket = SocketPath::new(&tunnel.0.join(SOCKET)).ok()?;
        let listener = UnixListener::bind(socket.as_path()).ok()?;
        let name = name.to_owned();
        tokio::spawn(async move {
            while let Ok((local, _)) = listener.accept().await {
                tokio::spawn(forward(local, settings.clone(), name.clone()));
            }
        });
        Some(tunnel)
    }
}

impl AsRef<Path> for Tunnel {
    fn as_ref(&self) -> &Path {
        &self.0
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        // An empty directory in the temporary directory does no harm.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

async fn forward(mut local: UnixStream, settings: ClusterSettings, name: String) {
    let opened = async {
        let (address, _) = locate(&settings, &name).await?;
        Ok::<_, CallError>(open_control_stream(&settings.identity, &address).await?)
    };
    match opened.await {
        // The command reports a broken connection.
        Ok(mut remote) => drop(tokio::io::copy_bidirectional(&mut local, &mut remote).await),
        Err(error) => {
            let body =
                json!({"error": UNREACHABLE, "reason": format!("cannot reach {name}: {error}")});
            let refuse = async move || (StatusCode::SERVICE_UNAVAILABLE, Json(body));
            let (_open, closing) = watch::channel(false);
            http::serve(local, Client::Trusted, Router::new().fallback(refuse), closing).await;
        }
    }
}
