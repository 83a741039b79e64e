//! `leveret mqtt`: MQTT's clients, sessions and retained messages, and the live view of a filter.
//!
//! Each verb is also one of `leveret ctl`, whose name it accepts too.

use super::table::Table;
use super::traffic::{self, TailLimits};
use super::{CtlArgs, Options, Verb, path_segment};
use crate::output::print_json;
use clap::builder::{NonEmptyStringValueParser, PossibleValue};
use clap::{Args, Subcommand};
use leveret_api::{
    MqttClient, MqttClientPage, MqttDeleted, MqttRetainedPage, format_unix_ms, read, to_json,
};
use leveret_client::http::Method;
use serde_json::{Value, json};

/// The largest page that the broker returns.
const PAGE_SIZE: usize = 500;

const CLIENT_COLUMNS: [&str; 9] = [
    "client_id",
    "state",
    "user=connection.user",
    "node=connection.node",
    "persistent",
    "subscriptions=subscription_count",
    "messages_ready",
    "will=will.topic",
    "expires_at",
];

const SUBSCRIPTION_COLUMNS: [&str; 3] = ["filter", "qos", "queue"];

const RETAINED_COLUMNS: [&str; 6] =
    ["topic", "qos", "stored_at", "payload", "payload_bytes", "payload_encoding"];

const TAIL_COLUMNS: [&str; 6] = [
    "time=published_at",
    "publisher=publisher.name",
    "topic=routing_key",
    "payload",
    "payload_bytes",
    "payload_encoding",
];

/// Show MQTT clients, sessions and retained messages, and delete them.
///
/// The options and exit codes are those of `leveret ctl`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct MqttArgs {
    #[command(flatten, next_help_heading = "Global options")]
    options: Options,
    #[command(subcommand)]
    verb: ShortVerb,
}

const EXAMPLES: &str = "\
Examples:
  leveret mqtt clients --state offline --by-backlog --count 20
  leveret mqtt client pump-1
  leveret mqtt retained 'sensors/+/temperature'
  leveret mqtt tail 'sensors/#' --count 5";

#[derive(Debug, Subcommand)]
enum ShortVerb {
    #[command(alias = "list_mqtt_clients")]
    Clients(ClientsArgs),
    #[command(alias = "show_mqtt_client")]
    Client(ClientArgs),
    #[command(alias = "delete_mqtt_session")]
    DeleteSession(DeleteSessionArgs),
    #[command(alias = "list_mqtt_retained")]
    Retained(RetainedArgs),
    #[command(alias = "delete_mqtt_retained")]
    DeleteRetained(DeleteRetainedArgs),
    #[command(alias = "tail_mqtt")]
    Tail(TailArgs),
}

impl MqttArgs {
    /// Returns the equivalent command of `leveret ctl`.
    #[must_use]
    pub fn into_ctl(self) -> CtlArgs {
        let verb = match self.verb {
            ShortVerb::Clients(args) => MqttVerb::ListMqttClients(args),
            ShortVerb::Client(args) => MqttVerb::ShowMqttClient(args),
            ShortVerb::DeleteSession(args) => MqttVerb::DeleteMqttSession(args),
            ShortVerb::Retained(args) => MqttVerb::ListMqttRetained(args),
            ShortVerb::DeleteRetained(args) => MqttVerb::DeleteMqttRetained(args),
            ShortVerb::Tail(args) => MqttVerb::TailMqtt(args),
        };
        CtlArgs { options: self.options, verb: Verb::Mqtt(verb) }
    }
}

/// The verbs for MQTT in `leveret ctl`.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub(super) enum MqttVerb {
    ListMqttClients(ClientsArgs),
    ShowMqttClient(ClientArgs),
    DeleteMqttSession(DeleteSessionArgs),
    ListMqttRetained(RetainedArgs),
    DeleteMqttRetained(DeleteRetainedArgs),
    TailMqtt(TailArgs),
}

/// List connected MQTT clients and offline sessions.
#[derive(Debug, Args)]
pub(super) struct ClientsArgs {
    /// A part of the client id, in any case.
    search: Option<String>,
    /// List only the clients in this state.
    #[arg(long, value_name = "STATE", value_parser = states())]
    state: Option<String>,
    /// List the longest backlog first.
    #[arg(long)]
    by_backlog: bool,
    /// Maximum number of clients to list.
    #[arg(long, value_name = "N")]
    count: Option<usize>,
}

fn states() -> [PossibleValue; 2] {
    [
        PossibleValue::new("connected").help("The client has a connection"),
        PossibleValue::new("offline").help("The session waits for its client"),
    ]
}

/// Show an MQTT session with its subscriptions and will.
#[derive(Debug, Args)]
pub(super) struct ClientArgs {
    /// The client id.
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    client_id: String,
}

/// Delete an MQTT session with its messages.
///
/// A connected client is disconnected, and its will is published.
#[derive(Debug, Args)]
pub(super) struct DeleteSessionArgs {
    /// The client id.
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    client_id: String,
}

/// List retained MQTT messages.
///
/// Payloads are cut at 1 KiB, or at 1 MiB if the filter has no wildcard.
#[derive(Debug, Args)]
pub(super) struct RetainedArgs {
    /// A topic filter.
    #[arg(default_value = "#")]
    filter: String,
    /// List only the topics that contain this text, in any case.
    #[arg(long, value_name = "TEXT")]
    search: Option<String>,
    /// Maximum number of messages to list.
    #[arg(long, value_name = "N")]
    count: Option<usize>,
}

/// Delete the retained MQTT messages that match a filter.
///
/// Subscribers are not told.
#[derive(Debug, Args)]
pub(super) struct DeleteRetainedArgs {
    /// A topic or a topic filter.
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    filter: String,
}

/// Print the messages that match an MQTT filter as they arrive.
///
/// Runs until it is interrupted. Payloads are cut at 4 KiB, and beyond 256 matching messages a
/// second per node the rest are only counted.
#[derive(Debug, Args)]
pub(super) struct TailArgs {
    /// A topic filter.
    #[arg(default_value = "#")]
    filter: String,
    #[command(flatten)]
    limits: TailLimits,
}

impl MqttVerb {
    pub(super) async fn run(&self, options: &Options) -> anyhow::Result<()> {
        match self {
            Self::ListMqttClients(args) => args.run(options).await,
            Self::ShowMqttClient(args) => args.run(options).await,
            Self::DeleteMqttSession(DeleteSessionArgs { client_id }) => {
                options.print_info(&format!("Deleting the MQTT session {client_id} ..."));
                let path = resource(options, &format!("clients/{}", path_segment(client_id)));
                options.target.call(Method::DELETE, &path, None).await.map(drop)
            }
            Self::ListMqttRetained(args) => args.run(options).await,
            Self::DeleteMqttRetained(args) => args.run(options).await,
            Self::TailMqtt(TailArgs { filter, limits }) => {
                let path = resource(options, &format!("tail?filter={}", path_segment(filter)));
                let subject = format!("the MQTT filter {filter}");
                traffic::watch(options, &subject, &path, &TAIL_COLUMNS, limits).await
            }
        }
    }

    pub(super) fn is_tail(&self) -> bool {
        matches!(self, Self::TailMqtt(_))
    }
}

impl ClientsArgs {
    async fn run(&self, options: &Options) -> anyhow::Result<()> {
        options.print_info(&format!("Listing the MQTT clients of vhost {} ...", options.vhost));
        let query = format!(
            "clients?page_size={PAGE_SIZE}&search={}&state={}&sort={}",
            path_segment(self.search.as_deref().unwrap_or_default()),
            self.state.as_deref().unwrap_or_default(),
            if self.by_backlog { "messages_ready" } else { "client_id" },
        );
        let n_max = self.count.unwrap_or(usize::MAX);
        let mut clients = Vec::new();
        for number in 1.. {
            let path = resource(options, &format!("{query}&page={number}"));
            let page: MqttClientPage = options.target.read(&path).await?;
            clients.extend(page.items);
            if number >= page.page_count || clients.len() >= n_max {
                break;
            }
        }
        clients.truncate(n_max);
        print_rows(options, to_json(&clients), &CLIENT_COLUMNS);
        Ok(())
    }
}

impl ClientArgs {
    async fn run(&self, options: &Options) -> anyhow::Result<()> {
        let path = resource(options, &format!("clients/{}", path_segment(&self.client_id)));
        let client: MqttClient = options.target.read(&path).await?;
        if options.is_json() {
            print_json(&to_json(&client).to_string());
            return Ok(());
        }
        print_rows(options, json!([client]), &CLIENT_COLUMNS);
        options.print_info("Subscriptions:");
        print_rows(options, to_json(&client.subscriptions), &SUBSCRIPTION_COLUMNS);
        if let Some(will) = &client.will {
            options.print_info("Will:");
            let columns = ["topic", "qos", "retain", "delay", "due_at", "payload=message.payload"];
            print_rows(options, json!([will]), &columns);
        }
        Ok(())
    }
}

impl RetainedArgs {
    async fn run(&self, options: &Options) -> anyhow::Result<()> {
        options.print_info(&format!("Listing the retained messages of {} ...", self.filter));
        let query = format!(
            "retained?page_size={PAGE_SIZE}&filter={}&search={}",
            path_segment(&self.filter),
            path_segment(self.search.as_deref().unwrap_or_default()),
        );
        let n_max = self.count.unwrap_or(usize::MAX);
        let mut messages = Vec::new();
        let mut next = Some(String::new());
        while messages.len() < n_max
            && let Some(from) = next
        {
            let path = resource(options, &format!("{query}&from={}", path_segment(&from)));
            let page: MqttRetainedPage = options.target.read(&path).await?;
            messages.extend(page.items);
            next = page.next;
        }
        messages.truncate(n_max);
        print_rows(options, to_json(&messages), &RETAINED_COLUMNS);
        Ok(())
    }
}

impl DeleteRetainedArgs {
    async fn run(&self, options: &Options) -> anyhow::Result<()> {
        let path = resource(options, &format!("retained/{}", path_segment(&self.filter)));
        let result: MqttDeleted = read(&options.target.call(Method::DELETE, &path, None).await?);
        let message = format!("Retained messages deleted: {}", result.deleted);
        options.print_result(&message, to_json(&result));
        if result.refused > 0 {
            anyhow::bail!("topics kept for lack of the write permission: {}", result.refused);
        }
        Ok(())
    }
}

fn resource(options: &Options, rest: &str) -> String {
    format!("/api/leveret/mqtt/{}/{rest}", path_segment(&options.vhost))
}

/// Prints a list whole as JSON, or else these columns with readable times.
fn print_rows(options: &Options, mut rows: Value, columns: &[&str]) {
    if options.is_json() {
        return print_json(&rows.to_string());
    }
    let objects = rows.as_array_mut().into_iter().flatten().filter_map(Value::as_object_mut);
    for (name, value) in objects.flatten() {
        if name.ends_with("_at")
            && let Some(ms) = value.as_u64()
        {
            *value = format_unix_ms(ms).into();
        }
    }
    options.print_table(&Table::from_json(&rows, columns));
}
