//! The lists that only version 2 has. Their rows are derived from a response, with the columns and
//! labels of version 2.

// rabbitmq: rabbitmqadmin 2.35

use super::arguments::Invocation;
use super::endpoint::Endpoint;
use super::listing::Listing;
use crate::verbs::path_segment;
use anyhow::{Context as _, ensure};
use leveret_client::http::Method;
use serde_json::{Value, json};
use std::cmp::{Ordering, Reverse};

/// The name of each column, and the JSON pointer to its value in an item.
type Columns = &'static [(&'static str, &'static str)];

const SHOVELS: Columns = &[
    ("node", "/node"),
    ("name", "/name"),
    ("vhost", "/vhost"),
    ("type", "/type"),
    ("state", "/state"),
    ("source_uri", "/src_uri"),
    ("destination_uri", "/dest_uri"),
    ("source", "/src_queue"),
    ("destination", "/dest_queue"),
    ("source_address", "/src_address"),
    ("destination_address", "/dest_address"),
    ("source_protocol", "/src_protocol"),
    ("destination_protocol", "/dest_protocol"),
];

const UPSTREAMS: Columns = &[
    ("name", "/name"),
    ("vhost", "/vhost"),
    ("uri", "/value/uri"),
    ("ack_mode", "/value/ack-mode"),
    ("prefetch_count", "/value/prefetch-count"),
    ("trust_user_id", "/value/trust-user-id"),
    ("reconnect_delay", "/value/reconnect-delay"),
    ("queue", "/value/queue"),
    ("consumer_tag", "/value/consumer-tag"),
    ("exchange", "/value/exchange"),
    ("max_hops", "/value/max-hops"),
    ("queue_type", "/value/queue-type"),
    ("expires (queue TTL)", "/value/expires"),
    ("message_ttl", "/value/message-ttl"),
    ("resource_cleanup_mode", "/value/resource-cleanup-mode"),
    ("bind_using_nowait", "/value/bind-nowait"),
    ("channel_use_mode", "/value/channel-use-mode"),
];

const LINKS: Columns = &[
    ("node", "/node"),
    ("vhost", "/vhost"),
    ("id", "/id"),
    ("uri", "/uri"),
    ("status", "/status"),
    ("type", "/type"),
    ("upstream", "/upstream"),
    ("consumer_tag", "/consumer_tag"),
];

const FEATURES: Columns = &[
    ("name", "/name"),
    ("description", "/desc"),
    ("deprecation_phase", "/deprecation_phase"),
    ("doc_url", "/doc_url"),
    ("provided_by", "/provided_by"),
    ("state", "/state"),
];

const VALUES: Columns = &[("key", "/key"), ("value", "/value")];
const PERCENTAGES: Columns = &[("key", "/key"), ("percentage", "/percentage")];

/// The fields of `churn_rates`, with their labels.
const CHURN: [(&str, &str); 7] = [
    ("connection_created", "Client connections opened"),
    ("connection_closed", "Client connections closed"),
    ("channel_created", "Client channels opened"),
    ("channel_closed", "Client channels closed"),
    ("queue_declared", "Queues and streams (re)declarations"),
    ("queue_created", "Queues and streams created"),
    ("queue_deleted", "Queues and streams deleted"),
];

/// The fields of a memory breakdown, with their labels.
const MEMORY: [(&str, &str); 25] = [
    ("atom", "Atom table"),
    ("allocated_unused", "Allocated but unused"),
    ("binary", "Binary heap"),
    ("queue_procs", "Classic queue processes"),
    ("code", "Code"),
    ("connection_channels", "AMQP 0-9-1 channels"),
    ("connection_readers", "Client connections: reader processes"),
    ("connection_writers", "Client connections: writer processes"),
    ("connection_other", "Client connections: others processes"),
    ("mgmt_db", "Management stats database"),
    ("msg_index", "Message store indices"),
    ("metadata_store", "Metadata store"),
    ("metadata_store_ets", "Metadata store ETS tables"),
    ("metrics", "Metrics data"),
    ("mnesia", "Mnesia"),
    ("other_ets", "Other (ETS tables)"),
    ("other_system", "Other (used by the runtime)"),
    ("other_proc", "Other processes"),
    ("quorum_queue_procs", "Quorum queue replica processes"),
    ("quorum_ets", "Quorum queue ETS tables"),
    ("plugins", "Plugins and their data"),
    ("reserved_unallocated", "Reserved by the kernel but unallocated"),
    ("stream_queue_procs", "Stream replica processes"),
    ("stream_queue_replica_reader_procs", "Stream replica reader processes"),
    ("stream_queue_coordinator_procs", "Stream coordinator processes"),
];

/// A list, and the way from a response to its rows.
pub(super) struct Report {
    /// The path below `/api`. `:vhost` and `:node` stand for those arguments.
    path: &'static str,
    items: fn(Value) -> anyhow::Result<Vec<Value>>,
    columns: Columns,
}

impl Report {
    pub(super) fn find(verb: &str, object: &str) -> Option<Self> {
        let list = |path, columns| Self { path, items, columns };
        let path = "/nodes/:node/memory";
        Some(match (verb, object) {
            ("list", "shovels") => list("/shovels", SHOVELS),
            ("list", "vhost_shovels") => list("/shovels/:vhost", SHOVELS),
            ("list", "federation_links") => list("/federation-links", LINKS),
            ("list", "federation_upstreams") => {
                let path = "/parameters/federation-upstream";
                Self { path, items: upstreams, columns: UPSTREAMS }
            }
            ("list", "deprecated_features") => list("/deprecated-features", FEATURES),
            ("list", "deprecated_features_in_use") => list("/deprecated-features/used", FEATURES),
            ("show", "churn") => {
                Self { path: "/overview", items: |it| churn(&it), columns: VALUES }
            }
            ("show", "memory_breakdown_in_bytes") => {
                Self { path, items: |it| memory_in_bytes(&it), columns: VALUES }
            }
            ("show", "memory_breakdown_in_percent") => {
                Self { path, items: |it| memory_in_percent(&it), columns: PERCENTAGES }
            }
            _ => return None,
        })
    }

    pub(super) async fn print(
        &self,
        invocation: &Invocation,
        endpoint: &Endpoint,
    ) -> anyhow::Result<()> {
        let mut columns = invocation.words.clone();
        if columns.is_empty() {
            columns.extend(self.columns.iter().map(|(name, _)| (*name).to_owned()));
        }
        let mut listing = Listing::new(invocation)?;
        listing.select(&columns, "");
        let response = endpoint.json(Method::GET, &self.path(invocation)?, None).await?;
        let mut items = (self.items)(response)?;
        if let Some(column) = invocation.option("sort") {
            items.sort_by(|a, b| compare(&self.cell(a, column), &self.cell(b, column)));
        }
        if invocation.has("sort-reverse") {
            items.reverse();
        }
        let row = |item: &Value| -> Value {
            columns.iter().map(|column| (column.clone(), self.cell(item, column))).collect()
        };
        listing.print(&items.iter().map(row).collect::<Vec<_>>(), "");
        Ok(())
    }

    fn path(&self, invocation: &Invocation) -> anyhow::Result<String> {
        if self.path.contains(":node") {
            let node = invocation.fields.get("node").context("--node is required")?;
            return Ok(self.path.replace(":node", &path_segment(node)));
        }
        Ok(self.path.replace(":vhost", &path_segment(invocation.option("vhost").unwrap_or("/"))))
    }

    /// Returns the value of a column. Any field of the item may be named too.
    fn cell(&self, item: &Value, column: &str) -> Value {
        let known = self.columns.iter().find(|(name, _)| *name == column);
        let value = known.map_or_else(|| item.get(column), |(_, pointer)| item.pointer(pointer));
        value.cloned().unwrap_or_default()
    }
}

fn compare(a: &Value, b: &Value) -> Ordering {
    (a.as_i64(), a.as_str(), a.as_bool()).cmp(&(b.as_i64(), b.as_str(), b.as_bool()))
}

fn items(response: Value) -> anyhow::Result<Vec<Value>> {
    serde_json::from_value(response).context("the response is not a list")
}

/// Returns the upstreams without their credentials, and with the defaults that version 2 shows.
fn upstreams(mut response: Value) -> anyhow::Result<Vec<Value>> {
    leveret_model::json::redact_parameters(&mut response);
    let mut upstreams = items(response)?;
    for value in upstreams.iter_mut().filter_map(|it| it.get_mut("value")?.as_object_mut()) {
        for (key, default) in [
            ("ack-mode", json!("on-confirm")),
            ("resource-cleanup-mode", json!("default")),
            ("bind-nowait", json!(false)),
            ("channel-use-mode", json!("multiple")),
        ] {
            value.entry(key).or_insert(default);
        }
    }
    Ok(upstreams)
}

fn churn(overview: &Value) -> anyhow::Result<Vec<Value>> {
    let rates = overview.get("churn_rates").context("the broker reports no churn")?;
    Ok(CHURN.iter().map(|(field, label)| json!({"key": label, "value": rates[*field]})).collect())
}

fn memory_in_bytes(response: &Value) -> anyhow::Result<Vec<Value>> {
    let total = |name: &str| response["memory"]["total"][name].as_i64().unwrap_or_default();
    let mut rows = vec![
        ("Total (RSS)", total("rss")),
        ("Total (allocated by the runtime)", total("allocated")),
    ];
    rows.extend(memory_uses(response)?);
    rows.sort_by_key(|(_, bytes)| Reverse(*bytes));
    Ok(rows.iter().map(|(label, bytes)| json!({"key": label, "value": bytes})).collect())
}

fn memory_in_percent(response: &Value) -> anyhow::Result<Vec<Value>> {
    let totals = response["memory"]["total"].as_object().into_iter().flatten();
    let total = totals.filter_map(|(_, bytes)| bytes.as_i64()).fold(1, i64::max);
    let mut rows = vec![json!({"key": "total", "percentage": "100%"})];
    for (label, bytes) in memory_uses(response)? {
        let hundredths = bytes.max(0).saturating_mul(10_000).saturating_add(total / 2) / total;
        let percentage = format!("{}.{:02}%", hundredths / 100, hundredths % 100);
        rows.push(json!({"key": label, "percentage": percentage}));
    }
    Ok(rows)
}

/// Returns the label and the bytes of each use of memory, largest first.
fn memory_uses(response: &Value) -> anyhow::Result<Vec<(&'static str, i64)>> {
    let memory = &response["memory"];
    ensure!(memory.is_object(), "the node has no memory breakdown yet");
    let mut uses = MEMORY.map(|(field, label)| (label, memory[field].as_i64().unwrap_or_default()));
    uses.sort_by_key(|(_, bytes)| Reverse(*bytes));
    Ok(uses.to_vec())
}

#[cfg(test)]
mod tests {
    use super::super::arguments::tests::parse;
    use super::*;

    #[test]
    fn commands_of_version_2_have_their_paths() {
        for (line, path) in [
            ("shovels list", "/shovels/%2F"),
            ("-V a shovels list_all", "/shovels"),
            ("federation list_all_links", "/federation-links"),
            ("deprecated_features list", "/deprecated-features"),
            ("deprecated_features list_used", "/deprecated-features/used"),
            ("show churn", "/overview"),
            ("--node section nodes memory_breakdown_in_bytes --node n", "/nodes/n/memory"),
            ("show memory_breakdown_in_percent --node n", "/nodes/n/memory"),
        ] {
            let parsed = parse(line).unwrap();
            let report = Report::find(&parsed.verb, &parsed.object).unwrap();
            assert_eq!(report.path(&parsed).unwrap(), path);
        }
    }

    #[test]
    fn upstreams_are_listed_without_credentials() {
        let value = json!({"uri": ["amqp://anna:secret@h/v"], "expires": 5});
        let response = json!([{"component": "federation-upstream", "name": "u", "value": value}]);
        let report = Report::find("list", "federation_upstreams").unwrap();
        let item = &(report.items)(response).unwrap()[0];
        assert!(!item.to_string().contains("secret"));
        let cells = ["uri", "expires (queue TTL)", "ack_mode"].map(|it| report.cell(item, it));
        assert_eq!(cells, [json!(["amqp://h/v"]), json!(5), json!("on-confirm")]);
    }

    #[test]
    fn memory_is_sorted_by_size() {
        let total = json!({"rss": 300, "allocated": 150});
        let response = json!({"memory": {"atom": 3, "queue_procs": 200, "total": total}});
        let bytes = memory_in_bytes(&response).unwrap();
        assert_eq!(
            Vec::from_iter(bytes[..4].iter().map(|it| it["value"].clone())),
            [300, 200, 150, 3]
        );
        let percent = memory_in_percent(&response).unwrap();
        assert_eq!(percent[1], json!({"key": "Classic queue processes", "percentage": "66.67%"}));
        assert_eq!(percent[2]["percentage"], "1.00%");
        assert!(memory_in_bytes(&json!({"memory": "not_available"})).is_err());
    }
}
