//! The verbs of RabbitMQ's join scripts, which stop the broker within its process, reset it, join a
//! cluster and start it again.

use super::Options;
use crate::control_api::{
    APP, AppState, AppStatus, JOIN_CLUSTER, Named, RESET, ResetRequest, START_APP, STOP_APP,
};
use crate::failure::Failure;
use crate::target::Target;
use clap::Subcommand;
use leveret_api::control::{Joined, ResetOutcome, Started};
use leveret_api::read;
use leveret_client::http::Method;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long a process may take to open its control socket after `rabbitmq-server -detached`.
const SOCKET_TIMEOUT: Duration = Duration::from_secs(10);

/// Verbs that stop, reset and start the broker, and join a cluster.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub(super) enum AppVerb {
    /// Stop the broker and keep its process running.
    ///
    /// Clients are disconnected and the stores are closed, until `start_app`.
    StopApp,
    /// Start the broker after `stop_app`, and wait until it runs.
    StartApp,
    /// Make a stopped broker a new one; its data is moved aside.
    ///
    /// A cluster node leaves its cluster at the next `start_app` or `stop`, unless `join_cluster`
    /// names a node of that cluster first; it then keeps its data. It also stays if it has the only
    /// replica of a queue, or if no majority can remove it.
    Reset,
    /// Like `reset`, whether or not the cluster agrees.
    ForceReset,
    /// Join this broker to the cluster of another node.
    ///
    /// A standalone node with the same Erlang cookie restarts as the first node of a cluster. This
    /// broker's definitions are replaced, and it must have no messages unless it was reset. For a
    /// node of that cluster, nothing changes.
    JoinCluster {
        /// Name of the node, such as `rabbit@first.example`, or its cluster address as HOST:PORT.
        node: String,
        #[arg(long, hide = true, conflicts_with = "disc")]
        ram: bool,
        #[arg(long, hide = true, alias = "disk")]
        disc: bool,
    },
    #[command(hide = true)]
    ForceBoot,
    #[command(hide = true)]
    ChangeClusterNodeType {
        #[arg(value_parser = ["disc", "disk", "ram"])]
        kind: String,
    },
    #[command(hide = true)]
    Eval { expression: String },
}

impl AppVerb {
    pub(super) async fn run(&self, options: &Options) -> anyhow::Result<()> {
        let target = &options.target;
        match self {
            Self::StopApp => {
                options.print_info("Stopping the broker; its process keeps running ...");
                stop_app(target).await
            }
            Self::StartApp => {
                options.print_info("Starting the broker ...");
                start_app(target).await
            }
            Self::Reset => reset(options, ResetRequest { force: false }).await,
            Self::ForceReset => reset(options, ResetRequest { force: true }).await,
            Self::JoinCluster { node, .. } => join_cluster(options, node).await,
            Self::ForceBoot => {
                options.print_info(
                    "Nothing to do: nodes start in any order, and serve once a majority runs",
                );
                Ok(())
            }
            Self::ChangeClusterNodeType { .. } => {
                status(target).await?;
                options.print_info("Nothing to do: every node stores the metadata on disk");
                Ok(())
            }
            Self::Eval { expression } => super::eval::run(options, expression).await,
        }
    }
}

/// Returns the name and state of the broker. One that is reached by URL, or that runs release
/// 0.1.0, responds only while it is running.
pub(super) async fn status(target: &Target) -> anyhow::Result<AppStatus> {
    if !target.is_url()
        && let Some(status) = target.call_optional(Method::GET, APP).await?
    {
        return Ok(serde_json::from_value(status)?);
    }
    Ok(AppStatus { node: super::listeners::node_name(target).await?, state: AppState::Running })
}

/// Like [`status`], and allows for a process that has just been started or is restarting.
pub(super) async fn await_status(target: &Target) -> anyhow::Result<AppStatus> {
    let poll = async {
        while status(target).await.is_err() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    // The next request reports the error.
    let _ = tokio::time::timeout(SOCKET_TIMEOUT, poll).await;
    status(target).await
}

/// Fails unless the broker is in one of the `wanted` states.
pub(super) async fn check_state(target: &Target, wanted: &[AppState]) -> anyhow::Result<()> {
    let AppStatus { node, state } = status(target).await?;
    let state = match state {
        state if wanted.contains(&state) => return Ok(()),
        AppState::Starting => "is starting",
        AppState::Waiting => "is waiting for other nodes; see its log",
        AppState::Running => "is running",
        AppState::Stopped => "is stopped; start it with `start_app`",
    };
    Err(Failure::unavailable(format!("{node} {state}")).into())
}

async fn stop_app(target: &Target) -> anyhow::Result<()> {
    if await_status(target).await?.state != AppState::Stopped {
        target.call(Method::POST, STOP_APP, None).await?;
    }
    while check_state(target, &[AppState::Stopped]).await.is_err() {
        tokio::time::sleep(POLL_INTERVAL).await;
        // A restart for another reason loses the order. Meanwhile, requests fail.
        let _ = target.call(Method::POST, STOP_APP, None).await;
    }
    Ok(())
}

async fn start_app(target: &Target) -> anyhow::Result<()> {
    let mut response = Started::default();
    if await_status(target).await?.state == AppState::Stopped {
        response = read(&target.call(Method::POST, START_APP, None).await?);
    }
    while check_state(target, &[AppState::Running]).await.is_err() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    response.not_reset.map_or(Ok(()), |reason| Err(Failure::refused(reason).into()))
}

async fn reset(options: &Options, request: ResetRequest) -> anyhow::Result<()> {
    if status(&options.target).await?.state != AppState::Stopped {
        // rabbitmq: requires_rabbit_app_stopped
        let text = "this command requires the broker to be stopped; stop it with `stop_app`";
        return Err(Failure::usage(text).into());
    }
    let response: ResetOutcome = read(&options.target.post(RESET, &request).await?);
    options.print_info(if response.pending {
        "The node will leave its cluster and start empty, unless join_cluster names that cluster"
    } else {
        "The broker is reset; its previous data is in *.before-N in its data directory"
    });
    Ok(())
}

async fn join_cluster(options: &Options, node: &str) -> anyhow::Result<()> {
    let target = &options.target;
    options.print_info(&format!("Clustering with {node} ..."));
    let mut state = await_status(target).await?.state;
    while state == AppState::Starting {
        tokio::time::sleep(POLL_INTERVAL).await;
        state = await_status(target).await?.state;
    }
    if state == AppState::Waiting {
        stop_app(target).await?;
    }
    let response = target.post(JOIN_CLUSTER, &Named { node: node.to_owned() }).await;
    if state == AppState::Waiting && response.is_ok() {
        start_app(target).await?;
    } else if state == AppState::Waiting {
        target.call(Method::POST, START_APP, None).await?;
    }
    let joined: Joined = read(&response?);
    if joined.already_member == Some(true) {
        options.print_info("The node is already a member of this cluster");
        return Ok(());
    }
    if state == AppState::Running {
        crate::cluster::await_restart(target, joined.cluster.as_deref()).await?;
    }
    options.print_info(&crate::cluster::joined_line(joined));
    Ok(())
}
