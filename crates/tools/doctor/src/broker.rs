//! Examines a running RabbitMQ or leveret with GET requests. Long lists are read in pages.

use super::Host;
use super::features::{self, entries, label, text};
use super::links;
use super::report::Report;
use anyhow::{Context as _, bail, ensure};
use leveret_client::http::Method;
use leveret_config::Config;
use leveret_config::plugins::support;
use leveret_config::topology::dry_run_topology;
use leveret_ctl::Target;
use serde_json::Value;
use std::time::Duration;

/// The items per page; RabbitMQ allows no more.
const PAGE_SIZE: usize = 500;

/// The maximum number of pages of a list. A longer list is an error.
const PAGES_MAX: u64 = 10_000;

/// The time limit of a request. An export of many definitions is the slowest.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(300);

/// Reads the broker and adds the findings.
///
/// # Errors
/// Fails if a needed part of the API is unavailable, because an incomplete report could pass in CI.
pub(super) async fn examine(
    target: &Target,
    host: Host,
    report: &mut Report,
) -> anyhow::Result<()> {
    let overview = get(target, "/api/overview").await?;
    ensure!(overview.get("management_version").is_some(), "the URL is not a management API");
    let needs_tag = "cannot export the definitions, which needs the administrator tag";
    let definitions = get(target, "/api/definitions").await.context(needs_tag)?;
    ensure!(definitions.get("vhosts").is_some(), "the response has no definitions");
    let topology = dry_run_topology(&Config::default());
    features::definitions(topology, "", definitions.to_string().as_bytes(), host, report);

    let nodes = get(target, "/api/nodes?columns=name,enabled_plugins").await?;
    let nodes = nodes.as_array().context("the response has no list of nodes")?;
    features::cluster(nodes.len(), report);
    let is_leveret = text(&overview, "erlang_full_version").starts_with("leveret");
    if !is_leveret {
        features::version(text(&overview, "rabbitmq_version"), report);
        features::possible_old_addresses(text(&overview, "rabbitmq_version"), report);
    }
    if nodes.len() > 1 && !is_leveret {
        let summary = "leveret nodes cannot join a RabbitMQ cluster";
        report.differs("cluster", summary, "form a new cluster, and use `leveret migrate`");
    }
    let plugins = nodes.iter().flat_map(|node| entries(node, "enabled_plugins"));
    let plugins: Vec<&str> = plugins.filter_map(Value::as_str).collect();
    let judge_plugin = if is_leveret { features::plugin_with_addresses } else { features::plugin };
    plugins.iter().for_each(|name| judge_plugin(name, report));
    if is_leveret {
        links::await_status(report);
        let shovel = |row: &Value| links::shovel_status(row, report);
        for_each_item(target, "/api/shovels?sort=vhost", shovel).await?;
        let federation = |row: &Value| links::federation_status(row, report);
        for_each_item(target, "/api/federation-links?sort=vhost", federation).await?;
    } else if plugins.iter().any(|name| name.contains("shovel")) {
        match get(target, "/api/shovels").await {
            Ok(Value::Array(all)) => all.iter().for_each(|row| links::shovel_status(row, report)),
            _ => report.skip("static shovels: /api/shovels is not available"),
        }
    }

    let path = "/api/connections?columns=protocol,user,auth_mechanism,ssl_protocol";
    for_each_item(target, path, |item| connection(item, is_leveret, report)).await?;
    let path = "/api/queues?columns=name,vhost,type,arguments,messages,exclusive";
    let judge = if is_leveret { features::queue } else { queue };
    for_each_item(target, path, |item| judge(item, report)).await?;
    report.skip("clients that are not connected now");
    report.skip(
        "the configuration, including TLS and authentication backends, which the API does not \
         show; run `leveret doctor` on the broker's files too",
    );
    Ok(())
}

fn connection(connection: &Value, is_leveret: bool, report: &mut Report) {
    let user = format!("user {}", text(connection, "user"));
    match text(connection, "protocol") {
        // Plugins open direct connections, and have findings of their own.
        protocol if protocol.is_empty() || protocol.starts_with("Direct") => return,
        protocol if protocol == "AMQP 0-9-1" || support(&plugin_of(protocol)).is_built_in() => {
            report.works("protocols", &format!("clients use {protocol}")).at(&user);
        }
        protocol => {
            let next =
                "move these clients to a protocol that leveret has, or keep them on RabbitMQ";
            return report.lacks("protocols", &format!("clients use {protocol}"), next).at(user);
        }
    }
    let mechanism = text(connection, "auth_mechanism");
    let is_amqp_1 = text(connection, "protocol").contains("AMQP 1");
    let is_known = matches!(mechanism, "" | "PLAIN" | "AMQPLAIN" | "EXTERNAL");
    if !(is_known || is_amqp_1 && mechanism == "ANONYMOUS") {
        let summary = format!("clients log in with the SASL mechanism {mechanism}");
        report.lacks("authentication", &summary, "use PLAIN, AMQPLAIN or EXTERNAL").at(&user);
    }
    if is_amqp_1 && !is_leveret {
        features::old_addresses(&user, report);
        let summary = "`leveret migrate` does not carry all parts of AMQP 1.0 messages";
        let next = "empty these clients' queues first, or move them with an AMQP 1.0 shovel";
        report.differs("messages", summary, next).at(&user);
    }
    if text(connection, "protocol") == "stream" && !is_leveret {
        let summary = "`leveret migrate` copies neither stored offsets nor publishing ids";
        let next = "set each consumer's start with `leveret ctl reset_offset`; publishers that \
                    deduplicate start with a new sequence";
        report.differs("messages", summary, next).at(&user);
    }
    let version = text(connection, "ssl_protocol");
    if matches!(version, "sslv3" | "tlsv1" | "tlsv1.1") {
        report.lacks("tls", &format!("clients use {version}"), "use TLS 1.2 or 1.3").at(user);
    }
}

/// Returns the plugin that serves a protocol, such as `rabbitmq_web_mqtt` for `Web MQTT 5.0`.
fn plugin_of(protocol: &str) -> String {
    let words = protocol.split(' ').filter(|word| word.starts_with(char::is_alphabetic));
    match words.collect::<Vec<_>>().join("_").to_lowercase().as_str() {
        "amqp" => "rabbitmq_amqp1_0".to_owned(),
        name => format!("rabbitmq_{name}"),
    }
}

fn queue(queue: &Value, report: &mut Report) {
    features::queue(queue, report);
    if queue["messages"].as_u64().unwrap_or(0) == 0 || queue["exclusive"] == true {
        return;
    }
    let found = if text(queue, "type") == "stream" {
        let summary = "`leveret migrate` copies streams, but offsets and arrival times are new";
        let next = "translate stored offsets with the header x-migrated-offset of the copies";
        report.differs("messages", summary, next)
    } else {
        let summary =
            "leveret does not read RabbitMQ's data directory, and these queues hold messages";
        report.differs("messages", summary, "move them with `leveret migrate`")
    };
    found.at(label(queue));
}

/// Visits the items of a list. `path` has a query.
async fn for_each_item(
    target: &Target,
    path: &str,
    mut visit: impl FnMut(&Value),
) -> anyhow::Result<()> {
    for number in 1..=PAGES_MAX {
        let page = match get(target, &format!("{path}&page={number}&page_size={PAGE_SIZE}")).await {
            // The list has shrunk since the previous page.
            Err(error) if number > 1 && format!("{error:#}").contains("out of range") => {
                return Ok(());
            }
            page => page?,
        };
        let items = page.get("items").unwrap_or(&page).as_array();
        items.with_context(|| format!("{path} is not a list"))?.iter().for_each(&mut visit);
        let n_pages = page["page_count"].as_u64().unwrap_or(0);
        if n_pages > PAGES_MAX {
            break;
        }
        if number >= n_pages {
            return Ok(());
        }
    }
    bail!("{path} has more than {PAGES_MAX} pages")
}

async fn get(target: &Target, path: &str) -> anyhow::Result<Value> {
    let response =
        tokio::time::timeout(REQUEST_TIMEOUT, target.call(Method::GET, path, None)).await;
    let name = path.split('?').next().unwrap_or(path);
    response.map_err(anyhow::Error::from).flatten().with_context(|| format!("cannot read {name}"))
}

#[cfg(test)]
mod tests {
    use super::plugin_of;

    #[test]
    fn protocols_name_their_plugins() {
        assert_eq!(
            ["AMQP 1.0", "MQTT 5-0", "Web STOMP 1.2", "stream"].map(plugin_of),
            ["rabbitmq_amqp1_0", "rabbitmq_mqtt", "rabbitmq_web_stomp", "rabbitmq_stream"]
        );
    }
}
