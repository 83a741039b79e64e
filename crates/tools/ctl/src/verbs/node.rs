//! Verbs for the status and health of a node.

use super::health::{self, Check};
use super::listeners::node_name;
use super::memory::{self, Unit};
use super::table::{Format, Table};
use super::{Options, listeners, status};
use crate::output::{print_json, print_line};
use clap::Subcommand;
use leveret_api::{Node, Overview};
use leveret_client::http::Method;
use serde_json::json;
use std::time::Duration;

/// Interval between polls while waiting for a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Verbs for node status and health checks.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub(super) enum NodeVerb {
    /// Show the node's resources, alarms, totals and listeners.
    Status {
        /// Unit of sizes: bytes, kb, mb, gb or tb.
        #[arg(long, default_value = "gb", value_parser = Unit::parse)]
        unit: Unit,
    },
    /// Exit with 0 if the broker's process responds.
    ///
    /// Also succeeds after `stop_app`, and while the node waits for other nodes.
    Ping,
    /// Exit with 0 if the broker serves clients.
    #[command(aliases = ["is_running", "node_health_check"])]
    CheckRunning,
    /// Say whether the broker is still starting.
    IsBooting,
    /// Exit with 0 if no memory or disk alarm is active.
    #[command(alias = "check_local_alarms")]
    CheckAlarms,
    /// Exit with 0 if every listener accepts a TCP connection.
    CheckPortConnectivity {
        /// IP address or host name to connect to [default: each listener's own address, or the
        /// loopback address if it listens on all].
        #[arg(long)]
        address: Option<String>,
    },
    /// Exit with 0 if the broker listens on a port.
    CheckPortListener {
        /// TCP port number.
        port: u16,
    },
    /// Exit with 0 if every virtual host is running.
    CheckVirtualHosts,
    /// Exit with 0 if the broker has a listener for a protocol.
    CheckProtocolListener {
        /// Protocol name as in RabbitMQ, such as amqp, amqps or http.
        protocol: String,
    },
    /// Exit with 0 if no TLS certificate expires within a period.
    CheckCertificateExpiration {
        /// Length of the period, in the unit given by --unit.
        #[arg(long, default_value_t = 4)]
        within: u32,
        /// Unit of --within: days, weeks, months or years.
        #[arg(long, default_value = "weeks")]
        unit: String,
    },
    /// List the active memory and disk alarms of all nodes.
    Alarms,
    /// Show the node's memory use by category.
    MemoryBreakdown {
        /// Unit of sizes: bytes, kb, mb, gb or tb.
        #[arg(long, default_value = "gb", value_parser = Unit::parse)]
        unit: Unit,
    },
    /// Print the RabbitMQ version that is reported to clients.
    #[command(alias = "server_version")]
    Version,
    /// Wait until the broker responds, up to --timeout.
    AwaitStartup,
    /// Wait until the broker responds; ignores the PID arguments.
    ///
    /// Accepts the arguments of `rabbitmqctl wait`, and waits up to --timeout seconds.
    Wait {
        /// Ignored; accepted for compatibility with rabbitmqctl.
        pidfile: Option<String>,
        /// Ignored; accepted for compatibility with rabbitmqctl.
        #[arg(short = 'P', long)]
        pid: Option<u32>,
    },
    /// Wait until a number of nodes are running, up to --timeout.
    AwaitOnlineNodes {
        /// Minimum number of running nodes.
        count: usize,
    },
    /// List the node's login attempts by protocol.
    ListNodeAuthAttemptStats,
    /// Clear the management API's recent counters and rates.
    ResetStatsDb {
        /// Ignored; the statistics of all nodes are always reset.
        #[arg(long)]
        all: bool,
    },
    /// List the broker's listen addresses and their protocols.
    Listeners,
    /// Check that a feature flag exists; all are always enabled.
    EnableFeatureFlag {
        /// Name of a RabbitMQ feature flag, or `all`.
        name: String,
    },
    /// Print the hash of a password, for a definitions file.
    ///
    /// Uses the broker's `auth.password_hashing`. If no broker runs, takes that setting from the
    /// configuration in this environment.
    HashPassword {
        /// The password in plain text [default: read from standard input].
        password: Option<String>,
    },
}

impl NodeVerb {
    pub(super) async fn run(&self, options: &Options) -> anyhow::Result<()> {
        match self {
            Self::Status { unit } => status::print(options, unit).await,
            Self::IsBooting => health::is_booting(options).await,
            Self::Ping => health::ping(options).await,
            Self::CheckRunning => health::check_running(options).await,
            Self::CheckAlarms => Check::Alarms.run(options).await,
            Self::CheckVirtualHosts => Check::VirtualHosts.run(options).await,
            Self::CheckPortListener { port } => Check::Port(*port).run(options).await,
            Self::CheckPortConnectivity { address } => {
                health::check_ports(options, address.as_deref()).await
            }
            Self::CheckProtocolListener { protocol } => {
                Check::Protocol(protocol).run(options).await
            }
            Self::CheckCertificateExpiration { within, unit } => {
                Check::Certificates { within: *within, unit }.run(options).await
            }
            Self::Alarms => health::alarms(options).await,
            Self::MemoryBreakdown { unit } => memory::print(options, unit).await,
            Self::Version => {
                let Overview { node, rabbitmq_version: version, .. } =
                    options.target.read("/api/overview").await?;
                let fields = json!({"node": node, "value": {"version": version}});
                options.print_result(&version, fields);
                Ok(())
            }
            Self::AwaitStartup | Self::Wait { .. } => {
                await_startup(options).await;
                Ok(())
            }
            Self::AwaitOnlineNodes { count } => await_nodes(options, *count).await,
            Self::ListNodeAuthAttemptStats => login_attempts(options).await,
            Self::ResetStatsDb { .. } => {
                let node = node_name(&options.target).await?;
                options.print_info(&format!("Resetting statistics database on node {node}"));
                options.target.call(Method::DELETE, "/api/reset", None).await.map(drop)
            }
            Self::Listeners => print_listeners(options).await,
            Self::EnableFeatureFlag { name } if name == "all" => {
                options.print_info("Enabling all feature flags ...");
                Ok(())
            }
            Self::EnableFeatureFlag { name } => {
                options.print_info(&format!("Enabling feature flag \"{name}\" ..."));
                let path = format!("/api/feature-flags/{}/enable", super::path_segment(name));
                options.target.call(Method::PUT, &path, Some(&json!({}))).await?;
                Ok(())
            }
            Self::HashPassword { password } => {
                super::password::print_hash(options, password.as_deref()).await
            }
        }
    }
}

impl NodeVerb {
    /// Waits for the broker to start if this verb does so, because `--node` cannot be checked
    /// earlier.
    pub(super) async fn await_broker(&self, options: &Options) {
        if matches!(self, Self::AwaitStartup | Self::Wait { .. } | Self::AwaitOnlineNodes { .. }) {
            await_startup(options).await;
        }
    }
}

async fn await_startup(options: &Options) {
    while options.target.get("/api/overview").await.is_err() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn await_nodes(options: &Options, count: usize) -> anyhow::Result<()> {
    options.print_info(&format!(
        "Will wait for at least {count} nodes to join the cluster. Timeout: {} seconds.",
        options.timeout
    ));
    let running = async || {
        let nodes = options.target.list::<Node>("/api/nodes?columns=running").await.ok()?;
        Some(nodes.iter().filter(|node| node.running).count())
    };
    while running().await.is_none_or(|running| running < count) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn login_attempts(options: &Options) -> anyhow::Result<()> {
    let name = node_name(&options.target).await?;
    options.print_info(&format!("Listing authentication attempts for node \"{name}\" ..."));
    let path = format!("/api/auth/attempts/{}", super::path_segment(&name));
    let columns = ["protocol", "auth_attempts", "auth_attempts_failed", "auth_attempts_succeeded"];
    options.print_table(&Table::from_json(&options.target.get(&path).await?, &columns));
    Ok(())
}

async fn print_listeners(options: &Options) -> anyhow::Result<()> {
    let (node, listeners) = listeners::fetch(options).await?;
    options.print_info(&format!("Asking node {node} to report its protocol listeners ..."));
    if options.formatter == Format::Json {
        print_json(&json!({"result": "ok", "node": node, "listeners": listeners}).to_string());
    } else {
        listeners.iter().for_each(|listener| print_line(&listener.line()));
    }
    Ok(())
}
