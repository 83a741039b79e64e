//! The two lists of `leveret top`, queues and connections: their requests, columns and sort orders.

use crate::verbs::{format_bytes, path_segment};
use clap::ValueEnum;
use leveret_api::{Connection, Details, Queue, read};
use leveret_client::escape;
use serde_json::Value;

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
        let cells = match self {
            Self::Queues => queue_cells(read(item)),
            Self::Connections => connection_cells(read(item)),
        };
        cells.map(|cell| escape::line(&cell).into_owned())
    }
}

fn queue_cells(queue: Queue) -> [String; 6] {
    let count = |n: Option<u64>| n.unwrap_or(0).to_string();
    let stats = queue.message_stats.unwrap_or_default();
    let pause = if queue.state == "paused" { " (paused)" } else { "" };
    [
        qualify_with_vhost(&queue.name, &queue.vhost) + pause,
        count(queue.messages_ready),
        count(queue.messages_unacknowledged),
        rate(stats.publish_details.as_ref()),
        rate(stats.deliver_get_details.as_ref()),
        count(queue.consumers),
    ]
}

fn connection_cells(connection: Connection) -> [String; 6] {
    let byte_rate = |details: Details| format_bytes(details.rate.round() as u64);
    [
        qualify_with_vhost(client_name(&connection), &connection.vhost),
        connection.user,
        connection.state,
        byte_rate(connection.recv_oct_details),
        byte_rate(connection.send_oct_details),
        connection.channels.to_string(),
    ]
}

/// Returns the client-provided connection name, or else the peer address.
fn client_name(Connection { name, user_provided_name, .. }: &Connection) -> &str {
    let peer = name.split_once(" -> ").map_or(&**name, |(peer, _)| peer);
    user_provided_name.as_deref().unwrap_or(peer)
}

/// Prefixes a name with its vhost, unless that is `/`.
fn qualify_with_vhost(name: &str, vhost: &str) -> String {
    match vhost {
        "/" | "" => name.to_owned(),
        vhost => format!("{vhost}: {name}"),
    }
}

pub(super) fn rate(details: Option<&Details>) -> String {
    format!("{:.1}", details.map_or(0.0, |details| details.rate))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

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
