//! `leveret ctl report`: runs the status and list verbs in sequence to produce a diagnostic report.

use super::Options;
use super::list::{ListVerb, QueueFilter};
use super::local::LocalVerb;
use super::memory::Unit;
use super::replicas::ReplicaVerb;
use super::status;
use crate::output::print_line;
use leveret_model::json::redact_parameters;

/// Prints the report. A failed section prints its error and does not stop the rest: a vhost may
/// have been deleted meanwhile, and the configuration is unavailable over `--url`.
// rabbitmq: rabbitmqctl report, in its order
pub(super) async fn run(options: &Options) -> anyhow::Result<()> {
    let all = Vec::new;
    status::print(options, &Unit::default()).await?;
    print_error(ReplicaVerb::ClusterStatus.run(options).await);
    print_error(LocalVerb::Environment.run(options).await);
    for list in [
        ListVerb::ListConnections { columns: all() },
        ListVerb::ListChannels { columns: all() },
        ListVerb::ListGlobalParameters,
    ] {
        section(&list, options).await;
    }
    for vhost in options.names("/api/vhosts").await? {
        let options = Options { vhost, ..options.clone() };
        for list in [
            ListVerb::ListQueues { columns: all(), filter: QueueFilter::default() },
            ListVerb::ListExchanges { columns: all() },
            ListVerb::ListBindings { columns: all() },
            ListVerb::ListPermissions,
            ListVerb::ListPolicies,
            ListVerb::ListParameters,
        ] {
            section(&list, &options).await;
        }
    }
    Ok(())
}

async fn section(list: &ListVerb, options: &Options) {
    print_line("");
    print_error(match list {
        // Reports are passed on to others.
        ListVerb::ListParameters => list.run_edited(options, redact_parameters).await,
        _ => list.run(options).await,
    });
}

fn print_error(result: anyhow::Result<()>) {
    if let Err(error) = result {
        print_line(&format!("{error:#}"));
    }
}
