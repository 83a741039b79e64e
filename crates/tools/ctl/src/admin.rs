//! `leveret admin`, the rabbitmqadmin equivalent. It takes the commands of version 1 and the common
//! ones of version 2, and prints in the formats of version 1.
//!
//! Like rabbitmqadmin, it uses the HTTP API with a user name and password, by default `guest` on
//! `localhost:15672`, and exits with 1 on any error.

mod arguments;
mod endpoint;
mod links;
mod listing;
mod operations;
mod reports;
mod verification;

use crate::output::{print_json, print_line, print_text};
use crate::verbs::path_segment;
use anyhow::{Context as _, bail, ensure};
use arguments::Invocation;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use endpoint::Endpoint;
use leveret_api::Published;
use leveret_client::http::Method;
use listing::Listing;
use operations::Operation;
use reports::Report;
use serde_json::Value;
use std::io::Read as _;
use std::process::ExitCode;
use verification::Verification;

/// Run a rabbitmqadmin command.
#[derive(Debug, clap::Args)]
#[command(disable_help_flag = true, after_help = "`leveret admin help` lists the commands.")]
pub struct AdminArgs {
    /// The options and the command, as for rabbitmqadmin; `leveret admin help` lists them.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

const HELP: &str = "\
Usage: rabbitmqadmin [OPTIONS] COMMAND

Options:
  -H, --host HOST           default: localhost
  -P, --port PORT           default: 15672
  -U, --base-uri URL        scheme, host, port and credentials in one
      --path-prefix PATH
  -u, --username NAME       default: guest
  -p, --password PASSWORD   default: guest
  -V, --vhost NAME          default: all for list, / otherwise
  -c, --config FILE         default: ~/.rabbitmqadmin.conf
  -N, --node SECTION        section of that file; default: default
  -s, --ssl                 also --ssl-ca-cert-file, --ssl-cert-file, --ssl-key-file, --ssl-insecure
  -t, --request-timeout SECONDS
  -f, --format FORMAT       table, tsv, long, kvp, bash, raw_json or pretty_json
  -S, --sort COLUMN, -R, --sort-reverse, -d, --depth N
  -q, --quiet

A field is written as name=VALUE or as --name VALUE. `queues declare` means `declare queue`.

Commands:
  list OBJECTS [COLUMN...]
  show overview [COLUMN...]
  show churn
  show memory_breakdown_in_bytes | memory_breakdown_in_percent --node NAME
  deprecated_features list | list_used
  shovels list | list_all
  shovels declare_amqp091 | declare_amqp10 | delete, as `declare shovel` and others below
  shovels disable_tls_peer_verification_for_all_source_uris | ..._destination_uris
  shovels enable_tls_peer_verification_for_all_source_uris | ..._destination_uris FILES
  federation list_all_upstreams | list_all_links
  federation declare_upstream[_for_exchanges | _for_queues] | delete_upstream, as below
  federation disable_tls_peer_verification_for_all_upstreams
  federation enable_tls_peer_verification_for_all_upstreams FILES
    FILES: --node-local-ca-certificate-bundle-path, --node-local-client-certificate-file-path
    and --node-local-client-private-key-file-path
  export FILE
  import FILE
  health_check local_alarms | cluster_wide_alarms | node_is_quorum_critical
  health_check port_listener --port PORT | protocol_listener --protocol NAME
";

/// Runs the command.
///
/// # Errors
/// Fails if the command is invalid, or the broker is unreachable or refuses it.
pub fn run(args: &AdminArgs) -> anyhow::Result<ExitCode> {
    let mut invocation = Invocation::parse(&args.arguments)?;
    if invocation.has("version") {
        print_line(concat!("rabbitmqadmin (leveret) ", env!("CARGO_PKG_VERSION")));
    } else if invocation.has("help") || invocation.verb == "help" {
        print_text(&format!("{HELP}{}", operations::help()));
    } else {
        endpoint::add_defaults(&mut invocation)?;
        let command = Command { endpoint: Endpoint::new(&invocation)?, invocation };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(command.run())?;
    }
    Ok(ExitCode::SUCCESS)
}

/// One command and the broker that it addresses.
struct Command {
    invocation: Invocation,
    endpoint: Endpoint,
}

impl Command {
    async fn run(&self) -> anyhow::Result<()> {
        let Invocation { verb, object, .. } = &self.invocation;
        if let Some(report) = Report::find(verb, object) {
            return report.print(&self.invocation, &self.endpoint).await;
        }
        if let Some(verification) = Verification::find(verb, object) {
            return verification.apply(self).await;
        }
        match &**verb {
            "" => bail!("no command is given; `rabbitmqadmin help` lists them"),
            "list" | "show" => self.list().await,
            "export" | "import" => self.transfer_definitions().await,
            "health_check" => self.check_health().await,
            _ => self.change().await,
        }
    }

    fn report(&self, text: &str) {
        if !self.invocation.has("quiet") {
            print_line(text);
        }
    }

    /// Returns the path segment of the selected vhost, with its slash, or nothing for all vhosts.
    fn vhost_segment(&self) -> String {
        let vhost = self.invocation.option("vhost");
        vhost.map(|vhost| format!("/{}", path_segment(vhost))).unwrap_or_default()
    }

    async fn list(&self) -> anyhow::Result<()> {
        let Invocation { verb, object, words, .. } = &self.invocation;
        let list = operations::list(verb, object)?;
        let mut listing = Listing::new(&self.invocation)?;
        listing.select(words, list.columns);
        let mut path = format!("/{}", object.replace('_', "-"));
        if list.by_vhost {
            path += &self.vhost_segment();
        }
        let columns = listing.columns().join(",");
        let query = [
            ("columns", Some(&*columns).filter(|columns| !columns.is_empty())),
            ("sort", self.invocation.option("sort")),
            ("sort_reverse", self.invocation.has("sort-reverse").then_some("true")),
        ];
        let query = query.into_iter().filter_map(|(name, value)| Some((name, value?)));
        let query: Vec<_> =
            query.map(|(name, it)| format!("{name}={}", path_segment(it))).collect();
        if !query.is_empty() {
            path = format!("{path}?{}", query.join("&"));
        }
        let items = match self.endpoint.json(Method::GET, &path, None).await? {
            Value::Array(items) => items,
            item => vec![item],
        };
        listing.print(&items, list.json_column);
        Ok(())
    }

    async fn transfer_definitions(&self) -> anyhow::Result<()> {
        let invocation = &self.invocation;
        let named =
            invocation.words.first().map(String::as_str).or_else(|| invocation.option("file"));
        let is_piped = invocation.has("stdout") || invocation.has("stdin");
        let file = named.or_else(|| is_piped.then_some("-")).context("no file is given")?;
        let vhost =
            if invocation.object == "cluster" { String::new() } else { self.vhost_segment() };
        let path = format!("/definitions{vhost}");
        let host = self.endpoint.host();
        if invocation.verb == "import" {
            self.endpoint.send(Method::POST, &path, Some(read(file)?)).await?;
            self.report(&format!("Uploaded definitions from \"{file}\" to {host}."));
            return Ok(());
        }
        let definitions = self.endpoint.send(Method::GET, &path, None).await?;
        if file == "-" {
            print_json(&String::from_utf8_lossy(&definitions));
        } else {
            std::fs::write(file, definitions).with_context(|| format!("cannot write {file}"))?;
            self.report(&format!("Exported definitions for {host} to \"{file}\""));
        }
        Ok(())
    }

    async fn check_health(&self) -> anyhow::Result<()> {
        let field = |name: &str| {
            let value = self.invocation.fields.get(name);
            value.map(|it| path_segment(it)).with_context(|| format!("--{name} is required"))
        };
        let check = match &*self.invocation.object {
            "cluster_wide_alarms" => "alarms".to_owned(),
            "port_listener" => format!("port-listener/{}", field("port")?),
            "protocol_listener" => format!("protocol-listener/{}", field("protocol")?),
            other => path_segment(other).replace("%5F", "-"),
        };
        self.endpoint.send(Method::GET, &format!("/health/checks/{check}"), None).await?;
        self.report("health check passed");
        Ok(())
    }

    async fn change(&self) -> anyhow::Result<()> {
        let invocation = &self.invocation;
        let operation = Operation::find(&invocation.verb, &invocation.object)?;
        if let Some(word) = invocation.words.first() {
            bail!("the argument \"{word}\" is not in the form name=value");
        }
        let mut fields = invocation.fields.clone();
        let vhost = invocation.option("vhost").or_else(|| invocation.option("declare-vhost"));
        fields.entry("vhost".to_owned()).or_insert_with(|| vhost.unwrap_or("/").to_owned());
        let payload_file = fields.remove("payload_file");
        if operation.verb == "publish" && !fields.contains_key("payload") {
            let payload = read(payload_file.as_deref().unwrap_or("-"))?;
            fields.insert("payload".to_owned(), STANDARD.encode(payload));
            fields.insert("payload_encoding".to_owned(), "base64".to_owned());
        }
        let (method, path, body) = operation.request(&fields)?;
        if operation.verb == "get" {
            return self.get(&path, &body, payload_file.as_deref()).await;
        }
        let response = match (method, operation.object) {
            (Method::DELETE, "binding") => self.delete_binding(&path, &body).await,
            (Method::DELETE, _) => self.endpoint.json(Method::DELETE, &path, None).await,
            (method, _) => self.endpoint.json(method, &path, Some(&body)).await,
        };
        let response = match response {
            Err(error) if invocation.has("idempotently") && endpoint::is_not_found(&error) => {
                return Ok(());
            }
            response => response?,
        };
        self.report(&match operation.verb {
            "publish" if leveret_api::read::<Published>(&response).routed => {
                "Message published".to_owned()
            }
            "publish" => "Message published but NOT routed".to_owned(),
            verb => format!("{} {verb}d", operation.object),
        });
        Ok(())
    }

    /// Deletes one of the bindings at `path`, by its properties key or by its routing key and
    /// arguments.
    async fn delete_binding(&self, path: &str, wanted: &Value) -> anyhow::Result<Value> {
        let bindings = self.endpoint.json(Method::GET, path, None).await?;
        let is_wanted = |binding: &&Value| match &wanted["properties_key"] {
            Value::Null => ["routing_key", "arguments"].iter().all(|it| binding[it] == wanted[it]),
            key => binding["properties_key"] == *key,
        };
        let found = bindings.as_array().into_iter().flatten().find(is_wanted);
        let key = found.and_then(|binding| binding["properties_key"].as_str());
        let key = key.ok_or_else(|| endpoint::not_found(path))?;
        self.endpoint.json(Method::DELETE, &format!("{path}/{}", path_segment(key)), None).await
    }

    async fn get(&self, path: &str, body: &Value, file: Option<&str>) -> anyhow::Result<()> {
        // Everything that can fail comes first, because the request may remove the messages.
        let mut listing = Listing::new(&self.invocation)?;
        ensure!(file.is_none() || body["count"] == "1", "payload_file holds one message only");
        let create =
            |file| std::fs::File::create(file).with_context(|| format!("cannot write {file}"));
        let file = file.map(create).transpose()?;
        let messages = self.endpoint.json(Method::POST, path, Some(body)).await?;
        let messages = messages.as_array().context("the response is not a list of messages")?;
        if let (Some(mut file), Some(message)) = (file, messages.first()) {
            let text = message["payload"].as_str().context("the response has no payload")?;
            let is_encoded = message["payload_encoding"] == "base64";
            let payload = if is_encoded { STANDARD.decode(text)? } else { text.into() };
            std::io::Write::write_all(&mut file, &payload)?;
            listing.select(&[], "routing_key exchange message_count payload_bytes redelivered");
        }
        listing.print(messages, "");
        Ok(())
    }
}

/// Reads a file, or standard input for `-`.
fn read(file: &str) -> anyhow::Result<Vec<u8>> {
    if file != "-" {
        return std::fs::read(file).with_context(|| format!("cannot read {file}"));
    }
    let mut bytes = Vec::new();
    std::io::stdin().read_to_end(&mut bytes).context("cannot read standard input")?;
    Ok(bytes)
}
