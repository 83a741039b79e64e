//! The two lists of `leveret top`, queues and connections: their requests, columns and sort orders.

use crate::verbs::{format_bytes, path_segment};
use clap::ValueEnum;
use leveret_client::escape;
use serde_json::{Value, json};

/// The kind of object that is listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum List {
    /// Queues, with message counts and rates.
    Queues,
    /// Client connections, with byte rates.
    Connections,
}

/// A sort order. Numbers sort in descending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Sort {
    /// Queues by message count; connections by bytes sent to the client per second.
    Messages,
    /// Queues by publish rate; connections by bytes received per second.
    Rate,
    /// By name, ascending.
    Name,
    /// Queues by consumer count; connections by channel count.
    Consumers,
}

/// The queue columns requested from the API.
const QUEUES: &str = "name,vhost,state,messages_ready,messages_unacknowledged,consumers,\
                      message_stats.publish_details.rate,message_stats.deliver_get_details.rate";

/// The connection columns requested from the API.
const CONNECTIONS: &str = "name,user_provided_name,vhost,user,state,channels,\
                           recv_oct_details.rate,send_oct_details.rate";

impl Sort {
    pub(super) fn from_key(key: char) -> Option<Self> {
        match key {
            'm' => Some(Self::Messages),
            'r' => Some(Self::Rate),
            'n' => Some(Self::Name),
            'c' => Some(Self::Consumers),
            _ => None,
        }
    }
}

impl List {
    /// Returns the other list.
    pub(super) fn next(self) -> Self {
        match self {
            Self::Queues => Self::Connections,
            Self::Connections => Self::Queues,
        }
    }

    /// Returns the API path for the first `rows` rows.
    pub(super) fn path(self, vhost: Option<&str>, sort: Sort, rows: usize) -> String {
        let (list, columns) = match (self, vhost.map(path_segment)) {
            (Self::Queues, None) => ("queues".to_owned(), QUEUES),
            (Self::Queues, Some(vhost)) => (format!("queues/{vhost}"), QUEUES),
            (Self::Connections, None) => ("connections".to_owned(), CONNECTIONS),
            (Self::Connections, Some(vhost)) => {
                (format!("vhosts/{vhost}/connections"), CONNECTIONS)
            }
        };
        let sort = match (sort, self) {
            (Sort::Name, _) => "name",
            (Sort::Messages, Self::Queues) => "messages&sort_reverse=true",
            (Sort::Messages, Self::Connections) => "send_oct_details.rate&sort_reverse=true",
            (Sort::Rate, Self::Queues) => "message_stats.publish_details.rate&sort_reverse=true",
            (Sort::Rate, Self::Connections) => "recv_oct_details.rate&sort_reverse=true",
            (Sort::Consumers, Self::Queues) => "consumers&sort_reverse=true",
            (Sort::Consumers, Self::Connections) => "channels&sort_reverse=true",
        };
        format!("/api/{list}?page=1&page_size={rows}&sort={sort}&columns={columns}")
    }

    pub(super) fn headers(self) -> [&'static str; 6] {
        match self {
            Self::Queues => ["queue", "ready", "unacked", "in /s", "out /s", "consumers"],
            Self::Connections => ["client", "user", "state", "in /s", "out /s", "channels"],
        }
    }

    /// Returns the label of a sort order for this list.
    pub(super) fn sort_label(self, sort: Sort) -> &'static str {
        match (sort, self) {
            (Sort::Name, _) => "name",
            (Sort::Messages, Self::Queues) => "messages",
            (Sort::Messages, Self::Connections) => "bytes out",
            (Sort::Rate, Self::Queues) => "rate",
            (Sort::Rate, Self::Connections) => "bytes in",
            (Sort::Consumers, Self::Queues) => "consumers",
            (Sort::Consumers, Self::Connections) => "channels",
        }
    }

    /// Returns the number of leading columns that hold text. The others hold numbers.
    pub(super) fn n_text_columns(self) -> usize {
        match self {
            Self::Queues => 1,
            Self::Connections => 3,
        }
    }

    /// Returns the plural noun for the listed objects.
    pub(super) fn noun(self) -> &'static str {
        match self {
            Self::Queues => "queues",
            Self::Connections => "connections",
        }
    }

    /// Formats one row, with control characters escaped.
    pub(super) fn cells(self, item: &Value) -> [String; 6] {
        let name = match self {
            Self::Queues => item["name"].as_str().unwrap_or_default(),
            Self::Connections => client_name(item),
        };
        let name = escape::line(&qualify_with_vhost(name, item)).into_owned();
        let text = |key: &str| escape::line(item[key].as_str().unwrap_or_default()).into_owned();
        match self {
            Self::Queues => [
                name,
                count(&item["messages_ready"]),
                count(&item["messages_unacknowledged"]),
                rate(&item["message_stats"]["publish_details"]["rate"]),
                rate(&item["message_stats"]["deliver_get_details"]["rate"]),
                count(&item["consumers"]),
            ],
            Self::Connections => [
                name,
                text("user"),
                text("state"),
                byte_rate(&item["recv_oct_details"]["rate"]),
                byte_rate(&item["send_oct_details"]["rate"]),
                count(&item["channels"]),
            ],
        }
    }
}

/// Returns the client-provided connection name, or else the peer address.
fn client_name(connection: &Value) -> &str {
    let name = connection["name"].as_str().unwrap_or_default();
    let peer = name.split_once(" -> ").map_or(name, |(peer, _)| peer);
    connection["user_provided_name"].as_str().unwrap_or(peer)
}

/// Prefixes a name with its vhost, unless that is `/`.
fn qualify_with_vhost(name: &str, item: &Value) -> String {
    match item["vhost"].as_str() {
        Some("/") | None => name.to_owned(),
        Some(vhost) => format!("{vhost}: {name}"),
    }
}

pub(super) fn count(value: &Value) -> String {
    value.as_u64().unwrap_or(0).to_string()
}

pub(super) fn rate(value: &Value) -> String {
    format!("{:.1}", value.as_f64().unwrap_or(0.0))
}

fn byte_rate(value: &Value) -> String {
    format_bytes(&json!(value.as_f64().unwrap_or(0.0).round() as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_provided_name_replaces_the_peer_address() {
        let mut item = json!({
            "name": "10.0.0.7:5000 -> 10.0.0.1:5672", "vhost": "shop", "user": "warehouse-robots",
            "state": "flow", "channels": 3, "recv_oct_details": {"rate": 1_500_000.4},
        });
        let cells = List::Connections.cells(&item);
        let shown = ["shop: 10.0.0.7:5000", "warehouse-robots", "flow", "1.5 MB", "0 bytes", "3"];
        assert_eq!(cells, shown);
        item["user_provided_name"] = json!("robot 7");
        assert_eq!(List::Connections.cells(&item)[0], "shop: robot 7");
    }
}
