//! Verbs that list the sessions and links of an AMQP 1.0 connection.

use super::list::connection_name;
use super::table::Table;
use super::{Options, path_segment};
use crate::output::print_json;
use anyhow::Context as _;
use clap::{Args, Subcommand};
use leveret_api::{Amqp10Session, read_list, to_json};
use leveret_client::http::Method;
use serde_json::Value;

const SESSION_COLUMNS: [&str; 6] = [
    "channel_number",
    "senders",
    "receivers",
    "incoming_window",
    "remote_incoming_window",
    "outgoing_unsettled_deliveries",
];

const LINK_COLUMNS: [&str; 7] =
    ["channel_number", "handle", "link_name", "role", "address", "credit", "delivery_count"];

/// Verbs for one AMQP 1.0 connection.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub(super) enum SessionVerb {
    /// List the sessions of an AMQP 1.0 connection.
    ///
    /// `--formatter json` shows every field.
    ListAmqp10Sessions(ConnectionArgs),
    /// List the links of an AMQP 1.0 connection.
    ///
    /// The role is the client's: `sender` or `receiver`. `--formatter json` shows every field.
    ListAmqp10Links(ConnectionArgs),
}

#[derive(Debug, Args)]
pub(super) struct ConnectionArgs {
    /// Name or pid of the connection, as shown by `list_amqp10_connections`.
    connection: String,
}

impl SessionVerb {
    pub(super) async fn run(&self, options: &Options) -> anyhow::Result<()> {
        let (Self::ListAmqp10Sessions(args) | Self::ListAmqp10Links(args)) = self;
        let name = connection_name(&args.connection);
        let path = format!("/api/connections/{}/sessions", path_segment(&name));
        let found = options.target.call_optional(Method::GET, &path).await?;
        let missing = || format!("no connection {name}; see list_amqp10_connections");
        let sessions: Vec<Amqp10Session> = read_list(&found.with_context(missing)?);
        let (what, columns, rows): (_, &[&str], Value) = match self {
            Self::ListAmqp10Sessions(_) => {
                ("sessions", &SESSION_COLUMNS, sessions.iter().map(session_row).collect())
            }
            Self::ListAmqp10Links(_) => {
                ("links", &LINK_COLUMNS, sessions.iter().flat_map(link_rows).collect())
            }
        };
        options.print_info(&format!("Listing {what} of connection {name} ..."));
        if options.is_json() {
            print_json(&rows.to_string());
        } else {
            options.print_table(&Table::from_json(&rows, columns));
        }
        Ok(())
    }
}

fn session_row(session: &Amqp10Session) -> Value {
    let mut row = to_json(session);
    row["senders"] = session.incoming_links.len().into();
    row["receivers"] = session.outgoing_links.len().into();
    row
}

/// Returns the links of both directions, ordered by handle.
fn link_rows(session: &Amqp10Session) -> Vec<Value> {
    let row = |mut link: Value, role: &str, address: Option<&str>| {
        link["channel_number"] = session.channel_number.into();
        link["role"] = role.into();
        link["address"] = address.into();
        link
    };
    let incoming = session.incoming_links.iter();
    let outgoing = session.outgoing_links.iter();
    let senders = incoming.map(|it| row(to_json(it), "sender", it.target_address.as_deref()));
    let receivers = outgoing.map(|it| row(to_json(it), "receiver", it.source_address.as_deref()));
    let mut rows: Vec<Value> = senders.chain(receivers).collect();
    rows.sort_by_key(|row| row["handle"].as_u64());
    rows
}
