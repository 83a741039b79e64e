//! The data of one refresh of `leveret top`, and its text for a pipe.

use super::TopArgs;
use super::list::{List, Sort, count, rate};
use crate::layout;
use crate::output::printable;
use crate::verbs::{blocking_alarms, format_bytes, path_segment};
use serde_json::Value;
use std::iter::once;

/// Maximum number of rows requested; more would not fit on a screen.
const ROWS_MAX: usize = 200;

/// The data of one refresh. All text in it is escaped.
pub(super) struct Snapshot {
    overview: Value,
    /// Null if the user may not read it.
    node: Value,
    pub(super) list: List,
    sort: Sort,
    pub(super) rows: Vec<[String; 6]>,
    /// The number of objects, including those beyond [`ROWS_MAX`].
    total: u64,
}

impl Snapshot {
    pub(super) async fn fetch(args: &TopArgs, (list, sort): (List, Sort)) -> anyhow::Result<Self> {
        let overview = args.target.get("/api/overview").await?;
        // A user without the `monitoring` tag cannot read the node, but can still list queues.
        let node = match overview["node"].as_str() {
            Some(name) => args.target.get(&format!("/api/nodes/{}", path_segment(name))).await.ok(),
            None => None,
        };
        let page = args.target.get(&list.path(args.vhost.as_deref(), sort, ROWS_MAX)).await?;
        Ok(Self::new(&overview, &node.unwrap_or_default(), (list, sort), &page))
    }

    pub(super) fn new(
        overview: &Value,
        node: &Value,
        (list, sort): (List, Sort),
        page: &Value,
    ) -> Self {
        let rows = page["items"].as_array().into_iter().flatten().map(|item| list.cells(item));
        let total = page["filtered_count"].as_u64().unwrap_or(0);
        let (overview, node) = (printable(overview), printable(node));
        Self { overview, node, list, sort, rows: rows.collect(), total }
    }

    /// Returns the whole snapshot as lines of text.
    pub(super) fn text(&self) -> String {
        let alarm = self.alarm().map(|alarm| format!("   {alarm}")).unwrap_or_default();
        let mut lines = vec![self.title() + &alarm];
        lines.extend(self.totals());
        lines.push(String::new());
        let rows = once(self.list.headers().map(str::to_owned)).chain(self.rows.iter().cloned());
        lines.extend(layout::columns(rows, self.list.n_text_columns()));
        lines.push(self.footer(self.rows.len()));
        lines.join("\n") + "\n"
    }

    pub(super) fn title(&self) -> String {
        let cluster = self.overview["cluster_name"].as_str().unwrap_or_default();
        let uptime = self.node["uptime"].as_u64().map(|ms| format!(" up {} s", ms / 1000));
        format!("leveret top   {cluster}{}", uptime.unwrap_or_default())
    }

    pub(super) fn alarm(&self) -> Option<String> {
        let alarms = blocking_alarms(&self.node);
        (!alarms.is_empty()).then(|| format!("ALARM: {}", alarms.join(" and ")))
    }

    /// Returns the lines with the totals of the cluster and the resources of the node.
    pub(super) fn totals(&self) -> Vec<String> {
        let Self { overview, node, .. } = self;
        let objects = |key: &str| count(&overview["object_totals"][key]);
        let queued = |key: &str| count(&overview["queue_totals"][key]);
        let per_second = |key: &str| rate(&overview["message_stats"][key]["rate"]);
        let mut lines = vec![
            ["connections", "channels", "consumers", "queues"]
                .map(|key| format!("{} {key}", objects(key)))
                .join(", "),
            format!(
                "{} ready, {} unacknowledged   in {}/s, out {}/s, acknowledged {}/s",
                queued("messages_ready"),
                queued("messages_unacknowledged"),
                per_second("publish_details"),
                per_second("deliver_get_details"),
                per_second("ack_details"),
            ),
        ];
        if !node.is_null() {
            let [used, limit, free] =
                ["mem_used", "mem_limit", "disk_free"].map(|key| format_bytes(&node[key]));
            let name = node["name"].as_str().filter(|_| !node["leveret_cluster"].is_null());
            let place = name.map(|name| format!(" on {name}")).unwrap_or_default();
            lines.push(format!("memory {used} of {limit}, disk free {free}{place}"));
        }
        lines
    }

    /// Returns the last line, for a list of which `n_shown` rows are visible.
    pub(super) fn footer(&self, n_shown: usize) -> String {
        format!(
            "{n_shown} of {} {}, by {}; m r n c sort, v {}, q quits",
            self.total,
            self.list.noun(),
            self.list.sort_label(self.sort),
            self.list.next().noun(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const QUEUES: (List, Sort) = (List::Queues, Sort::Messages);

    #[test]
    fn text_has_totals_alarms_and_whole_names() {
        let long = "n".repeat(255);
        let overview = json!({"cluster_name": "c", "object_totals": {"queues": 2}, "queue_totals": {"messages_ready": 7}});
        let node = json!({"uptime": 61_000, "mem_alarm": true, "mem_used": 1_500_000});
        let page = json!({"filtered_count": 2, "items": [
            {"name": long, "vhost": "/", "messages_ready": 5, "message_stats": {"publish_details": {"rate": 2.5}}},
            {"name": "a\u{1b}[2J", "vhost": "shop", "messages_ready": 2, "consumers": 3},
        ]});
        let text = Snapshot::new(&overview, &node, QUEUES, &page).text();
        for part in [
            "c up 61 s   ALARM: memory",
            "2 queues",
            "7 ready",
            "memory 1.5 MB",
            &format!("\n{long}      5        0    2.5     0.0          0\n"),
            "shop: a\\u{1b}[2J",
            "2 of 2 queues, by messages",
        ] {
            assert!(text.contains(part), "{part} is not in\n{text}");
        }
    }

    #[test]
    fn figures_of_an_unreadable_node_are_left_out() {
        let text = Snapshot::new(&json!({}), &Value::Null, QUEUES, &json!({})).text();
        assert!(!text.contains("memory") && !text.contains(" up "), "{text}");
    }
}
