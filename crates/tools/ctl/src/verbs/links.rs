//! Verbs for shovels and federation links.

use super::request::{delete, put};
use super::table::{Format, Table, term};
use super::{Options, path_segment};
use crate::failure::Failure;
use crate::output::print_text;
use clap::Subcommand;
use leveret_api::{FederationLink, LinkStatus, Parameter, ValueRequest, read};
use leveret_client::http::Method;
use serde_json::{Value, json};

/// The columns of `shovel_status`: rabbitmqctl's, then leveret's.
const SHOVEL_COLUMNS: [&str; 24] = [
    "name",
    "type",
    "state",
    "source=src_uri",
    "destination=dest_uri",
    "vhost",
    "last_changed",
    "termination_reason=reason",
    "destination_protocol=dest_protocol",
    "source_protocol=src_protocol",
    "source_queue=src_queue",
    "source_exchange=src_exchange",
    "source_exchange_key=src_exchange_key",
    "destination_queue=dest_queue",
    "destination_exchange=dest_exchange",
    "destination_exchange_key=dest_exchange_key",
    "remaining",
    "remaining_unacked",
    "pending",
    "forwarded",
    "forwarded_bytes",
    "refused",
    "failures",
    "node",
];

/// The columns of `federation_status`: rabbitmqctl's, then leveret's.
const FEDERATION_COLUMNS: [&str; 21] = [
    "error",
    "id",
    "status",
    "type",
    "exchange",
    "queue",
    "uri",
    "vhost",
    "consumer_tag",
    "last_changed",
    "local_connection",
    "upstream_exchange",
    "upstream_queue",
    "upstream",
    "blocked_status",
    "pending",
    "forwarded",
    "forwarded_bytes",
    "refused",
    "failures",
    "node",
];

/// Verbs for shovels and federation links.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub(super) enum LinkVerb {
    /// List the shovels of the cluster with their state and counters.
    ShovelStatus,
    /// Close a shovel's connections and start it again.
    RestartShovel {
        /// Name of the shovel.
        name: String,
    },
    /// Start a stopped shovel, with your permissions.
    ///
    /// Sets the shovel's parameter again, which makes you its owner. Over the control socket, its
    /// local URIs get all permissions; use --url to start it as a user.
    StartShovel {
        /// Name of the shovel.
        name: String,
    },
    /// Delete a shovel.
    DeleteShovel {
        /// Name of the shovel.
        name: String,
        /// Delete the shovel even if it is defined as internal.
        #[arg(long)]
        force: bool,
    },
    /// List the federation links of the cluster with their state.
    FederationStatus {
        /// List only links that have failed or are stopped.
        #[arg(long = "only-down")]
        only_down: bool,
        /// Output format.
        // rabbitmq: this verb has its own default, and scripts search for `status => running`
        #[arg(long, value_enum, value_name = "FORMAT", default_value = "erlang")]
        formatter: Format,
    },
    /// Close a federation link's connections and start it again.
    RestartFederationLink {
        /// The link's id, as shown by `federation_status`.
        id: String,
    },
    /// Start the stopped links of an upstream, with your permissions.
    ///
    /// Sets the upstream's parameter again, which makes you its owner. Over the control socket, its
    /// local URIs get all permissions; use --url to start it as a user.
    StartFederationUpstream {
        /// Name of the upstream.
        name: String,
    },
}

impl LinkVerb {
    pub(super) async fn run(&self, options: &Options) -> anyhow::Result<()> {
        match self {
            Self::ShovelStatus => {
                options.print_info("Shovel status in the cluster");
                let shovels = options.target.get("/api/shovels").await?;
                options.print_table(&status_table(shovels, &SHOVEL_COLUMNS));
                Ok(())
            }
            Self::RestartShovel { name } => restart_shovel(options, name).await,
            Self::StartShovel { name } => start(options, "shovel", name).await,
            Self::DeleteShovel { name, force } => delete_shovel(options, name, *force).await,
            Self::FederationStatus { only_down, formatter } => {
                let options = Options { formatter: *formatter, ..options.clone() };
                federation_status(&options, *only_down).await
            }
            Self::RestartFederationLink { id } => restart_federation_link(options, id).await,
            Self::StartFederationUpstream { name } => {
                start(options, "federation-upstream", name).await
            }
        }
    }
}

async fn restart_shovel(options: &Options, name: &str) -> anyhow::Result<()> {
    let vhost = &options.vhost;
    options.print_info(&format!("Restarting dynamic Shovel {name} in virtual host {vhost}"));
    let path = format!("/api/shovels/vhost/{}/{}/restart", path_segment(vhost), path_segment(name));
    let found = options.target.call_optional(Method::DELETE, &path).await?;
    found.map(drop).ok_or_else(|| not_found(options, "shovel", name))
}

async fn delete_shovel(options: &Options, name: &str, force: bool) -> anyhow::Result<()> {
    let vhost = &options.vhost;
    options.print_info(&format!("Deleting shovel {name} in vhost {vhost}"));
    let rest = format!("{}/{}", path_segment(vhost), path_segment(name));
    let path = format!("/api/parameters/shovel/{rest}");
    let Some(parameter) = options.target.call_optional(Method::GET, &path).await? else {
        // This fails with an explanation if the shovel is static.
        options.target.call_optional(Method::DELETE, &format!("/api/shovels/vhost/{rest}")).await?;
        return Err(not_found(options, "shovel", name));
    };
    if read::<Parameter>(&parameter).value["internal"] == true && !force {
        let text = format!(
            "Cannot delete protected shovel '{name}' in virtual host '{vhost}' without --force"
        );
        return Err(Failure::refused(text).into());
    }
    delete(path).send(options).await.map(drop)
}

/// Sets a parameter to its own value, which gives it an owner.
async fn start(options: &Options, component: &str, name: &str) -> anyhow::Result<()> {
    let kind = component.replace('-', " ");
    let vhost = &options.vhost;
    options.print_info(&format!("Starting {kind} {name} in vhost {vhost}"));
    let (path, value) = read_parameter(options, component, name).await?;
    put(path, &ValueRequest { value }).send(options).await.map(drop)
}

/// Returns the path and the value of a parameter.
async fn read_parameter(
    options: &Options,
    component: &str,
    name: &str,
) -> anyhow::Result<(String, Value)> {
    let vhost = path_segment(&options.vhost);
    let path = format!("/api/parameters/{component}/{vhost}/{}", path_segment(name));
    let found = options.target.call_optional(Method::GET, &path).await?;
    let parameter = found.ok_or_else(|| not_found(options, component, name))?;
    Ok((path, read::<Parameter>(&parameter).value))
}

// rabbitmq: a missing shovel or link has the exit code 69
fn not_found(options: &Options, component: &str, name: &str) -> anyhow::Error {
    let kind = component.replace('-', " ");
    let vhost = &options.vhost;
    Failure::unavailable(format!("{kind} '{name}' was not found in virtual host '{vhost}'")).into()
}

async fn federation_status(options: &Options, only_down: bool) -> anyhow::Result<()> {
    let (which, path) = if only_down { (" which are down", "/state/down") } else { ("", "") };
    options.print_info(&format!("Listing federation links{which} in the cluster..."));
    let links = options.target.get(&format!("/api/federation-links{path}")).await?;
    let table = status_table(links, &FEDERATION_COLUMNS);
    if options.formatter == Format::Erlang {
        print_text(&erlang_maps(&table));
    } else {
        options.print_table(&table);
    }
    Ok(())
}

async fn restart_federation_link(options: &Options, id: &str) -> anyhow::Result<()> {
    options.print_info(&format!("Restarting federation link {id}"));
    let links = options
        .target
        .list::<FederationLink>("/api/federation-links?columns=id,vhost,node")
        .await?;
    let Some(link) = links.iter().find(|link| link.id == id) else {
        return Err(Failure::unavailable("Link with the given ID was not found").into());
    };
    let [vhost, id, node] = [&link.vhost, &link.id, &link.link.node].map(|it| path_segment(it));
    if node.is_empty() {
        return Err(Failure::unavailable(
            "no node runs the link; `federation_status` gives the reason",
        )
        .into());
    }
    let path = format!("/api/federation-links/vhost/{vhost}/{id}/{node}/restart");
    delete(path).send(options).await.map(drop)
}

/// Converts the API's rows to rabbitmqctl's, in which an absent value is an empty string.
fn status_table(mut links: Value, columns: &[&str]) -> Table {
    for link in links.as_array_mut().into_iter().flatten().filter(|link| link.is_object()) {
        let status: LinkStatus = read(link);
        let timestamp = status.timestamp.split_once(' ');
        link["last_changed"] = json!(timestamp.map(|(date, time)| format!("{date} {time:0>8}")));
        if status.blocked_status.as_deref() == Some("blocked") {
            link["state"] = json!("blocked");
            link["error"] = status.reason.into();
        }
    }
    let mut table = Table::from_json(&links, columns);
    table
        .rows
        .iter_mut()
        .flatten()
        .filter(|cell| cell.is_null())
        .for_each(|cell| *cell = json!(""));
    table
}

/// Formats a table as a list of Erlang maps, one per line.
fn erlang_maps(table: &Table) -> String {
    let pair = |(key, value): (&String, &Value)| match value.as_str() {
        Some("") => format!("{key} => <<>>"),
        Some(atom @ ("starting" | "running" | "error" | "shutdown")) if key == "status" => {
            format!("{key} => {atom}")
        }
        Some(atom @ ("exchange" | "queue")) if key == "type" => format!("{key} => {atom}"),
        _ => format!("{key} => {}", term(value)),
    };
    let map = |row: &Vec<Value>| {
        format!("#{{{}}}", table.columns.iter().zip(row).map(pair).collect::<Vec<_>>().join(","))
    };
    format!("[{}]\n", table.rows.iter().map(map).collect::<Vec<_>>().join(",\n "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verbs::{CtlArgs, Verb};
    use clap::{Args as _, Command, FromArgMatches as _};

    #[test]
    fn shovel_rows_have_rabbitmqctls_names_and_states() {
        let shovels = json!([{
            "name": "move", "state": "running", "blocked_status": "blocked", "reason": "alarm",
            "src_uri": "amqp://", "timestamp": "2026-12-01 4:03:42",
        }]);
        let text = status_table(shovels, &SHOVEL_COLUMNS).render(Format::Json, true);
        let row = &serde_json::from_str::<Value>(&text).unwrap()[0];
        for (key, value) in [
            ("state", "blocked"),
            ("termination_reason", "alarm"),
            ("source", "amqp://"),
            ("destination", ""),
            ("last_changed", "2026-12-01 04:03:42"),
        ] {
            assert_eq!(row[key], value, "{key}");
        }
    }

    #[test]
    fn federation_links_are_erlang_maps_with_atoms() {
        let links = json!([
            {"status": "running", "type": "queue", "queue": "running", "pending": 3},
            {"status": "error", "type": "exchange", "queue": "a\"b"},
        ]);
        let table = status_table(links, &["status", "type", "queue", "pending"]);
        let maps = r#"[#{status => running,type => queue,queue => <<"running">>,pending => 3},
 #{status => error,type => exchange,queue => <<"a\"b">>,pending => <<>>}]
"#;
        assert_eq!(erlang_maps(&table), maps);
    }

    #[test]
    fn federation_status_has_its_own_default_format() {
        for (line, expected) in [
            ("ctl federation_status", Format::Erlang),
            ("ctl federation_status --formatter table", Format::Table),
            ("ctl --formatter json federation_status --only-down", Format::Json),
        ] {
            let matches =
                CtlArgs::augment_args(Command::new("ctl")).get_matches_from(line.split(' '));
            let verb = CtlArgs::from_arg_matches(&matches).unwrap().verb;
            let Verb::Link(LinkVerb::FederationStatus { formatter, .. }) = verb else {
                panic!("{verb:?}")
            };
            assert_eq!(formatter, expected, "{line}");
        }
    }
}
