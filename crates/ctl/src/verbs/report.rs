//! `leveret ctl report`: runs the status and list verbs in sequence to produce a diagnostic report.

use super::list::{Look, Which};
use super::machine::MachineVerb;
use super::node::NodeVerb;
use super::replicas::Replicas;
use super::{Options, print};

/// Prints the report. A failed section prints its error and does not stop the rest: a vhost may
/// have been deleted meanwhile, and the configuration is unavailable over `--url`.
// rabbitmq: rabbitmqctl report, in its order
pub(super) async fn run(options: &Options) -> anyhow::Result<()> {
    let all = Vec::new;
    NodeVerb::Status.run(options).await?;
    tell(Replicas::ClusterStatus.run(options).await);
    tell(MachineVerb::Environment.run(options).await);
    for list in [
        Look::ListConnections { columns: all() },
        Look::ListChannels { columns: all() },
        Look::ListGlobalParameters,
    ] {
        section(&list, options).await;
    }
    let vhosts = options.target.get("/api/vhosts").await?;
    let names = vhosts.as_array().into_iter().flatten().filter_map(|vhost| vhost["name"].as_str());
    for vhost in names {
        let options = Options { vhost: vhost.to_owned(), ..options.clone() };
        for list in [
            Look::ListQueues { columns: all(), which: Which::default() },
            Look::ListExchanges { columns: all() },
            Look::ListBindings { columns: all() },
            Look::ListPermissions,
            Look::ListPolicies,
            Look::ListParameters,
        ] {
            section(&list, &options).await;
        }
    }
    Ok(())
}

async fn section(list: &Look, options: &Options) {
    print("\n");
    tell(list.run(options).await);
}

fn tell(told: anyhow::Result<()>) {
    if let Err(error) = told {
        print(&format!("{error:#}\n"));
    }
}
