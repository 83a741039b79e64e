//! Reads a message's first death from its `x-death` header, so that a redrive can send it back, and
//! checks that header against the topology, because publishers can write it too.

use crate::death::{X_DEATH, tables, text};
use crate::exchange::RouteDecision;
use crate::record::Record;
use crate::router::{Routable, Routed};
use crate::settings::DeadLetterTarget;
use crate::time::Timestamp;
use crate::topology::Vhost;
use leveret_codec::{Properties, TableView, ValueView};

/// One entry of `x-death`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Death<'a> {
    /// The queue in which the message died.
    pub queue: &'a str,
    /// The reason: `rejected`, `expired`, `maxlen` or `delivery_limit`.
    pub reason: &'a str,
    /// The exchange that the message was published to.
    pub exchange: &'a [u8],
    /// The routing key that the message was published with.
    pub routing_key: &'a [u8],
    /// The time of death, in whole seconds; `None` if a client wrote the entry without one.
    pub at: Option<Timestamp>,
}

/// Returns the oldest entry of `x-death`, or `None` if there is no valid entry. A repeated death
/// moves its entry to the front, so the earliest time wins, and the last entry breaks ties.
// rabbitmq: x-death; the time of an entry is that of its first death
#[must_use]
pub fn first_death(properties: &[u8]) -> Option<Death<'_>> {
    let Some(ValueView::Array(deaths)) = Properties::new(properties).headers()?.get(X_DEATH) else {
        return None;
    };
    let read = |table| {
        let word = |key| text(table, key).and_then(|bytes| str::from_utf8(bytes).ok());
        let keys = match table.get("routing-keys") {
            Some(ValueView::Array(keys)) => keys.iter().next(),
            _ => None,
        };
        let at = match table.get("time") {
            Some(ValueView::Timestamp(seconds)) => Some(Timestamp(seconds.saturating_mul(1000))),
            _ => None,
        };
        Some(Death {
            queue: word("queue")?,
            reason: word("reason")?,
            exchange: text(table, "exchange").unwrap_or_default(),
            routing_key: keys.and_then(Result::ok)?.as_bytes()?,
            at,
        })
    };
    let all = tables(deaths).filter_map(read);
    all.reduce(|before, next| if before.at < next.at { before } else { next })
}

/// Returns whether the dead-letter routes of `vhost` could have brought a message here from the
/// queue `origin`, by way of the queues in its `x-death`.
///
/// Dead-lettering puts its own entry first and keeps those of the publisher. The first entry
/// therefore counts if the message came through that queue's dead-letter exchange, or through the
/// default exchange, whose publishers may write to every queue anyway. A later entry counts if its
/// queue dead-letters into the queue of an earlier one that counts.
#[must_use]
pub fn may_come_from(record: &Record<'_>, origin: &str, vhost: &Vhost) -> bool {
    let headers = Properties::new(record.properties()).headers().unwrap_or_default();
    let Some(ValueView::Array(deaths)) = headers.get(X_DEATH) else { return false };
    let mut passed: Vec<&str> = Vec::new();
    for death in tables(deaths) {
        let name = text(death, "queue").and_then(|name| str::from_utf8(name).ok());
        let name = name.unwrap_or_default();
        let target = vhost.queue(name).and_then(|queue| queue.settings.dead_letter.as_ref());
        let counts = if passed.is_empty() {
            record.exchange().is_empty()
                || target.is_some_and(|target| target.exchange.as_bytes() == record.exchange())
        } else {
            target.is_some_and(|target| reaches(record, (death, target), &passed, vhost))
        };
        match counts {
            true if name == origin => return true,
            true if !passed.contains(&name) => passed.push(name),
            false if passed.is_empty() => return false,
            _ => {}
        }
    }
    false
}

/// Whether the dead letter of `death` would be routed from `target` to one of `queues`.
fn reaches(
    record: &Record<'_>,
    (death, target): (TableView<'_>, &DeadLetterTarget),
    queues: &[&str],
    vhost: &Vhost,
) -> bool {
    let keys: Vec<&[u8]> = match (&target.routing_key, death.get("routing-keys")) {
        (Some(key), _) => vec![key.as_bytes()],
        (None, Some(ValueView::Array(keys))) => {
            keys.iter().map_while(Result::ok).filter_map(ValueView::as_bytes).collect()
        }
        (None, _) => return false,
    };
    let message = Routable::from_record(record, &keys);
    let mut routed = Routed::new(0);
    !keys.is_empty()
        && vhost.route(&target.exchange, &message, |_| RouteDecision::Route, &mut routed)
        && vhost.routed(&routed).any(|queue| queues.contains(&&*queue.name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use leveret_codec::{PropertiesWriter, TableWriter};

    fn properties(deaths: &[(&str, &str, u64)]) -> Vec<u8> {
        let mut headers = Vec::new();
        TableWriter::new(&mut headers).array(X_DEATH, |array| {
            for (queue, reason, time) in deaths {
                array.table(|table| {
                    table.value("queue", ValueView::LongString(queue.as_bytes()));
                    table.value("reason", ValueView::LongString(reason.as_bytes()));
                    table.value("exchange", ValueView::LongString(b"x"));
                    table.array("routing-keys", |keys| keys.value(ValueView::LongString(b"k")));
                    table.value("time", ValueView::Timestamp(*time));
                });
            }
        });
        let mut bytes = Vec::new();
        let all = PropertiesWriter { headers: Some(&headers), ..PropertiesWriter::default() };
        all.write(&mut bytes).unwrap();
        bytes
    }

    #[test]
    fn first_death_is_the_earliest_entry_or_else_the_last() {
        for (deaths, queue) in [
            (&[("a", "rejected", 5)][..], "a"),
            (&[("b", "expired", 9), ("a", "rejected", 5)], "a"),
            // The message died in `a` again, so that entry moved to the front.
            (&[("a", "rejected", 5), ("b", "expired", 9)], "a"),
            (&[("b", "expired", 5), ("a", "rejected", 5)], "a"),
        ] {
            let bytes = properties(deaths);
            let death = first_death(&bytes).unwrap();
            assert_eq!(death.queue, queue, "{deaths:?}");
            assert_eq!((death.exchange, death.routing_key), (&b"x"[..], &b"k"[..]));
        }
        let bytes = properties(&[("a", "maxlen", 7)]);
        let death = first_death(&bytes).unwrap();
        assert_eq!((death.reason, death.at), ("maxlen", Some(Timestamp(7000))));
    }

    #[test]
    fn message_without_x_death_has_no_first_death() {
        assert_eq!(first_death(&[0, 0]), None);
        assert_eq!(first_death(&properties(&[])), None);
        assert_eq!(first_death(b"\xff"), None);
    }
}
