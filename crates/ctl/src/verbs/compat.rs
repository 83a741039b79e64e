//! RabbitMQ verbs that map to a `leveret cluster` command or do not apply to leveret.
//!
//! The latter are hidden from `--help` and print a hint about the alternative.

use super::Options;
use crate::cluster;
use crate::failure::Failure;
use clap::Subcommand;

/// The port that `join_cluster` assumes if none is given.
const CLUSTER_PORT: u16 = 25672;

/// Compatibility verbs from rabbitmqctl and rabbitmq-upgrade.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub(super) enum CompatVerb {
    /// Join this broker to the cluster of another node.
    ///
    /// Equivalent to `leveret cluster join`. Needs the control socket; does not work with --url.
    JoinCluster {
        /// Name of any member, such as `rabbit@first.example` (implies port 25672), or its cluster
        /// address as HOST:PORT.
        node: String,
    },
    /// Remove a permanently failed node from the cluster.
    ///
    /// Equivalent to `leveret cluster forget`. Needs the control socket; does not work with --url.
    ForgetClusterNode {
        /// Name or number of the node, which must be down.
        node: String,
        #[arg(long, hide = true)]
        offline: bool,
    },
    #[command(hide = true)]
    StopApp,
    #[command(hide = true)]
    StartApp,
    #[command(hide = true, alias = "force_reset")]
    Reset,
    #[command(hide = true)]
    SuspendListeners,
    #[command(hide = true)]
    ResumeListeners,
    #[command(hide = true)]
    Drain,
    #[command(hide = true)]
    Revive,
    #[command(hide = true)]
    RotateLogs,
}

impl CompatVerb {
    pub(super) async fn run(&self, options: &Options) -> anyhow::Result<()> {
        match self {
            Self::JoinCluster { node } => {
                options.print_info(&format!("Clustering with {node} ..."));
                options.print_info(&cluster::join(&options.target, cluster_address(node)).await?);
            }
            Self::ForgetClusterNode { node, .. } => {
                options.print_info(&format!("Removing node {node} from the cluster"));
                cluster::forget(&options.target, node.clone()).await?;
            }
            _ => {
                // The hints assume a running broker, so fail if there is none.
                options.target.get("/api/overview").await?;
                options.print_info(self.hint().map_err(Failure::unavailable)?);
            }
        }
        Ok(())
    }

    /// Returns the hint for a verb that does not apply: `Ok` if no action is needed, `Err` if the
    /// operator must act.
    fn hint(&self) -> Result<&'static str, &'static str> {
        match self {
            Self::StartApp => Ok("The broker is already running"),
            Self::Revive | Self::ResumeListeners => {
                Ok("The broker is already accepting connections")
            }
            Self::Drain => Ok(
                "Nothing to do: a broker closes its connections and transfers leadership when it stops",
            ),
            Self::RotateLogs => Ok("Nothing to do: the broker logs to standard output"),
            Self::SuspendListeners => Err(
                "listeners cannot be suspended; use `leveret ctl stop` to make clients reconnect to other nodes",
            ),
            Self::StopApp => Err(
                "the broker cannot be stopped apart from its process; use `leveret ctl stop`. `leveret cluster join` and `leave` work on a running broker",
            ),
            _ => Err(
                "a running broker cannot be reset; stop it and move its data directory away, or use `leveret cluster leave` to remove a node from its cluster and restart it empty",
            ),
        }
    }
}

/// Derives a cluster address from a node name or address.
fn cluster_address(node: &str) -> String {
    let host = node.rsplit_once('@').map_or(node, |(_, host)| host);
    if host.contains(':') { host.to_owned() } else { format!("{host}:{CLUSTER_PORT}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_address_is_derived_from_a_node_name() {
        assert_eq!(cluster_address("rabbit@first.example"), "first.example:25672");
        assert_eq!(cluster_address("10.0.0.1:25000"), "10.0.0.1:25000");
    }
}
