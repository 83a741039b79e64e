//! The data of one refresh of `leveret top`, and its text for a pipe.

use super::TopArgs;
use super::list::{List, Sort, rate};
use crate::layout;
use crate::output::printable;
use crate::verbs::{blocking_alarms, format_bytes, path_segment};
use leveret_api::{Node, ObjectTotals, Overview, Page, read};
use serde_json::Value;
use std::iter::once;

/// Maximum number of rows requested; more would not fit on a screen.
const ROWS_MAX: usize = 200;

/// The data of one refresh. All text in it is escaped.
pub(super) struct Snapshot {
    overview: Overview,
    /// `None` if the user may not read it.
    node: Option<Node>,
    pub(super) list: List,
    sort: Sort,
    pub(super) rows: Vec<[String; 6]>,
    /// The number of objects, including those beyond [`ROWS_MAX`].
    total: u64,
    /// The warning that names the nodes whose figures are missing.
    pub(super) missing: Option<String>,
}

impl Snapshot {
    pub(super) async fn fetch(args: &TopArgs, (list, sort): (List, Sort)) -> anyhow::Result<Self> {
        // Forget the nodes that a failed refresh has missed.
        args.target.missing_nodes().take();
        let overview = args.target.get("/api/overview").await?;
        // A user without the `monitoring` tag cannot read the node, but can still list queues.
        let node = match read::<Overview>(&overview).node {
            Some(name) => {
                args.target.get(&format!("/api/nodes/{}", path_segment(&name))).await.ok()
            }
            None => None,
        };
        let page = args.target.get(&list.path(args.vhost.as_deref(), sort, ROWS_MAX)).await?;
        let missing = args.target.missing_nodes().take().map(|text| format!("WARNING: {text}"));
        Ok(Self { missing, ..Self::new(&overview, &node.unwrap_or_default(), (list, sort), &page) })
    }

    pub(super) fn new(
        overview: &Value,
        node: &Value,
        (list, sort): (List, Sort),
        page: &Value,
    ) -> Self {
        let page: Page<Value> = read(page);
        let rows = page.items.iter().map(|item| list.cells(item)).collect();
        let overview = read(&printable(overview));
        let node = node.is_object().then(|| read(&printable(node)));
        Self { overview, node, list, sort, rows, total: page.filtered_count, missing: None }
    }

    /// Returns the whole snapshot as lines of text.
    pub(super) fn text(&self) -> String {
        let alarm = self.alarm().map(|alarm| format!("   {alarm}")).unwrap_or_default();
        let mut lines = vec![self.title() + &alarm];
        lines.extend(self.missing.clone());
        lines.extend(self.totals());
        lines.push(String::new());
        let rows = once(self.list.headers().map(str::to_owned)).chain(self.rows.iter().cloned());
        lines.extend(layout::columns(rows, self.list.n_text_columns()));
        lines.push(self.footer(self.rows.len()));
        lines.join("\n") + "\n"
    }

    pub(super) fn title(&self) -> String {
        let cluster = &self.overview.cluster_name;
        let uptime = self.node.as_ref().map(|node| format!(" up {} s", node.uptime / 1000));
        format!("leveret top   {cluster}{}", uptime.unwrap_or_default())
    }

    pub(super) fn alarm(&self) -> Option<String> {
        let alarms = blocking_alarms(self.node.as_ref()?);
        (!alarms.is_empty()).then(|| format!("ALARM: {}", alarms.join(" and ")))
    }

    /// Returns the lines with the totals of the cluster and the resources of the node.
    pub(super) fn totals(&self) -> Vec<String> {
        let Overview { object_totals, queue_totals: queued, message_stats: stats, .. } =
            &self.overview;
        let ObjectTotals { connections, channels, queues, consumers, .. } = object_totals;
        let consumers = consumers.unwrap_or(0);
        let mut lines = vec![
            format!(
                "{connections} connections, {channels} channels, {consumers} consumers, {queues} queues"
            ),
            format!(
                "{} ready, {} unacknowledged   in {}/s, out {}/s, acknowledged {}/s",
                queued.messages_ready,
                queued.messages_unacknowledged,
                rate(stats.publish_details.as_ref()),
                rate(stats.deliver_get_details.as_ref()),
                rate(stats.ack_details.as_ref()),
            ),
        ];
        if let Some(node) = &self.node {
            let [used, limit, free] =
                [node.mem_used, node.mem_limit, node.disk_free].map(format_bytes);
            let name = node.leveret_cluster.as_ref().map(|_| &node.name);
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
