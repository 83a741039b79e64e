//! The verbs of RabbitMQ that have no work to do here: what they are for is done in another way, which each of them says.

use super::Options;
use crate::cluster;
use crate::failure::Failure;
use clap::Subcommand;

/// The port of a node that `join_cluster` names without one.
const CLUSTER_PORT: u16 = 25672;

/// Verbs of rabbitmqctl and rabbitmq-upgrade whose work is done otherwise.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub(super) enum Otherwise {
    /// Become a node of the cluster of another one: `leveret cluster join`.
    JoinCluster {
        /// Its name as `rabbit@first.example`, or its address for nodes as HOST:PORT.
        node: String,
    },
    /// Take a node that is down and does not come back out of the cluster: `leveret cluster forget`.
    ForgetClusterNode {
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

impl Otherwise {
    pub(super) async fn run(&self, options: &Options) -> anyhow::Result<()> {
        match self {
            Self::JoinCluster { node } => {
                options.say(&format!("Clustering with {node} ..."));
                options.say(&cluster::join(&options.target, address(node)).await?);
            }
            Self::ForgetClusterNode { node, .. } => {
                options.say(&format!("Removing node {node} from the cluster"));
                cluster::forget(&options.target, node.clone()).await?;
            }
            _ => {
                // What is said of a broker that is not there would be wrong.
                options.target.get("/api/overview").await?;
                options.say(self.instead().map_err(Failure::unavailable)?);
            }
        }
        Ok(())
    }

    /// What there is instead: `Ok` where nothing is left to do, `Err` where it has to be done by hand.
    fn instead(&self) -> Result<&'static str, &'static str> {
        match self {
            Self::StartApp => Ok("The broker runs"),
            Self::Revive | Self::ResumeListeners => {
                Ok("The broker takes clients, as always while it runs")
            }
            Self::Drain => Ok(
                "Nothing to do: a broker that is stopped sends its clients away and hands over what it leads first",
            ),
            Self::RotateLogs => {
                Ok("Nothing to do: the log is what the broker writes to its standard output")
            }
            Self::SuspendListeners => Err(
                "listeners are open as long as the broker runs: `leveret ctl stop` sends its clients to other nodes",
            ),
            Self::StopApp => Err(
                "the broker and its process are one: `leveret ctl stop` ends both; `leveret cluster join` and `leave` need no stop",
            ),
            _ => Err(
                "a running broker is not emptied: stop it and move its data directory away; `leveret cluster leave` takes a node out of its cluster, and it begins anew",
            ),
        }
    }
}

/// Where a node is that goes by its name.
fn address(node: &str) -> String {
    let host = node.rsplit_once('@').map_or(node, |(_, host)| host);
    if host.contains(':') { host.to_owned() } else { format!("{host}:{CLUSTER_PORT}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_found_by_its_name() {
        assert_eq!(address("rabbit@first.example"), "first.example:25672");
        assert_eq!(address("10.0.0.1:25000"), "10.0.0.1:25000");
    }
}
