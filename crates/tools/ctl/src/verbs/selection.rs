//! `--node`: finds the broker that a verb acts on.
// rabbitmq: rabbitmqctl connects to the named node

use super::app::{self, AppVerb};
use super::{Options, Verb, matches_node_name};
use crate::control_api::SOCKET;
use crate::failure::Failure;
use crate::target::Tunnel;

/// Points `options` at the named node: the local broker, another one beside it, or one that the
/// returned tunnel leads to.
pub(super) async fn select_node(
    options: &mut Options,
    verb: &Verb,
) -> anyhow::Result<Option<Tunnel>> {
    if matches!(verb, Verb::App(AppVerb::ForceBoot)) {
        return Ok(None);
    }
    let Some(named) = options.node.clone() else { return Ok(None) };
    let local = app::status(&options.target).await;
    if local.as_ref().is_ok_and(|local| matches_node_name(&local.node, &named)) {
        return Ok(None);
    }
    if local.is_ok() && !verb.is_node_specific() && check_node(options, verb, &named).await.is_ok()
    {
        return Ok(None);
    }
    if !options.target.is_url() {
        if let Some(directory) = neighbour(options, &named) {
            options.target = options.target.with_directory(&directory);
        } else if let Some(tunnel) =
            options.target.open_tunnel(&named, options.erlang_cookie.as_deref())
        {
            options.target = options.target.with_directory((*tunnel).as_ref());
            return Ok(Some(tunnel));
        }
    }
    check_node(options, verb, &named).await.map(|()| None)
}

/// Returns the data directory of a node that shares `RABBITMQ_MNESIA_BASE` with the local one.
fn neighbour(options: &Options, named: &str) -> Option<std::path::PathBuf> {
    let directory = options.target.directory();
    let entries = std::fs::read_dir(directory.parent()?).ok()?.flatten();
    let is_named = |name: &str| name.contains('@') && matches_node_name(name, named);
    let nodes = entries.filter(|entry| is_named(&entry.file_name().to_string_lossy()));
    nodes.map(|entry| entry.path()).find(|path| path.join(SOCKET).exists())
}

/// Fails if the broker cannot respond on behalf of the named node.
async fn check_node(options: &Options, verb: &Verb, named: &str) -> anyhow::Result<()> {
    let own = match verb {
        Verb::App(_) => app::await_status(&options.target).await?.node,
        _ => {
            if let Verb::Node(verb) = verb {
                verb.await_broker(options).await;
            }
            app::status(&options.target).await?.node
        }
    };
    if matches_node_name(&own, named) {
        return Ok(());
    }
    let nodes = options.names("/api/nodes").await.unwrap_or_default();
    let message = if !nodes.iter().any(|node| matches_node_name(node, named)) {
        format!(
            "{named} is neither this broker, which is {own}, nor a node of its cluster; pass that node's data directory with --data-dir, or its URL with --url"
        )
    } else if verb.is_node_specific() {
        format!(
            "this command is node-specific, and this broker is {own}, not {named}; pass the URL of {named} with --url"
        )
    } else {
        return Ok(());
    };
    Err(Failure::unavailable(message).into())
}
