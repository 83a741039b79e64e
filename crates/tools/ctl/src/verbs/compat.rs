//! RabbitMQ verbs that map to a `leveret cluster` command or do not apply to leveret.
//!
//! The latter are hidden from `--help` and print a hint about the alternative.

use super::Options;
use crate::cluster;
use crate::failure::Failure;
use clap::Subcommand;

/// Compatibility verbs from rabbitmqctl and rabbitmq-upgrade.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub(super) enum CompatVerb {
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
    SuspendListeners,
    #[command(hide = true)]
    ResumeListeners,
    #[command(hide = true)]
    RotateLogs,
    #[command(hide = true)]
    RestartStream {
        stream: String,
        #[arg(long)]
        preferred_leader_node: Option<String>,
    },
}

impl CompatVerb {
    pub(super) async fn run(&self, options: &Options) -> anyhow::Result<()> {
        match self {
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
            Self::ResumeListeners => {
                Ok("Nothing to do: only `drain` suspends the listeners, and `revive` resumes them")
            }
            Self::RotateLogs => Ok("Nothing to do: the broker logs to standard output"),
            Self::RestartStream { .. } => Err(
                "a stream has no process to restart; `leveret ctl transfer_queue_leader` moves its leader",
            ),
            _ => Err(
                "listeners cannot be suspended alone; use `leveret ctl drain` to make clients reconnect to other nodes",
            ),
        }
    }
}
