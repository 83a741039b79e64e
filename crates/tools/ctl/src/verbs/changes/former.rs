//! The verb that shows and ends the former arguments of a changed queue.

use super::queue_path;
use crate::output::print_line;
use crate::verbs::Options;
use leveret_api::{FormerArguments, FormerArgumentsList, FormerClient, format_unix_ms, to_json};
use leveret_client::http::Method;
use serde_json::Value;

/// Show who still declares a changed queue's former arguments.
#[derive(Debug, clap::Args)]
pub(in crate::verbs) struct FormerArgumentsArgs {
    /// Name of the queue.
    queue: String,
    /// Stop accepting them: a declare must then have the present arguments.
    #[arg(long)]
    end: bool,
}

impl FormerArgumentsArgs {
    pub(super) async fn run(&self, options: &Options) -> anyhow::Result<()> {
        let queue = &self.queue;
        let path = format!("{}/former-arguments", queue_path(options, queue));
        let only_present = format!("Queue {queue} accepts only its present arguments");
        if self.end {
            options.target.call(Method::DELETE, &path, None).await?;
            options.print_result(&only_present, Value::Null);
            return Ok(());
        }
        let list: FormerArgumentsList = options.target.read(&path).await?;
        let headline = match list.former.is_empty() {
            true => only_present,
            false => format!("Queue {queue} also accepts former arguments"),
        };
        options.print_result(&headline, to_json(&list));
        if !options.is_json() {
            list.former.iter().for_each(print_set);
        }
        Ok(())
    }
}

fn print_set(former: &FormerArguments) {
    print_line(&to_json(&former.arguments).to_string());
    let time = format_unix_ms(former.replaced_at);
    print_line(&format!("  replaced by '{}' at {time}", former.replaced_by));
    if former.clients.is_empty() {
        print_line("  no client has declared them since");
    }
    for client in &former.clients {
        let FormerClient { user, protocol, node, declares, .. } = client;
        let mut line = format!("  declared by '{user}'");
        line.extend(client.peer_host.as_ref().map(|host| format!(" from {host}")));
        line.extend(client.user_provided_name.as_ref().map(|name| format!(" as '{name}'")));
        let last = format_unix_ms(client.last_declared_at);
        print_line(&format!("{line} ({protocol} on {node}), count {declares}, last at {last}"));
    }
}
