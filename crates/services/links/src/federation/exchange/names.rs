//! The names of a link's resources at the upstream.
// rabbitmq: rabbit_federation_exchange_link, upstream_queue_name

use leveret_codec::SHORT_STRING_MAX;

use crate::hash::fnv1a;

/// The length of the longest queue name that leaves room for a [`Suffix`].
const QUEUE_BYTES_MAX: usize = SHORT_STRING_MAX - " A".len();

/// An exchange in a vhost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Address<'a> {
    pub(super) vhost: &'a str,
    pub(super) exchange: &'a str,
}

/// One of the two internal exchanges of a queue. A link fills one before it deletes the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Suffix {
    A,
    B,
}

/// The name of an upstream queue, from which the names of its exchanges derive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Names {
    /// The name that RabbitMQ would use.
    base: String,
    /// The text that distinguishes this queue from others with the same base.
    tag: String,
}

impl Names {
    pub(super) fn new(upstream: Address<'_>, cluster_name: &str, downstream: Address<'_>) -> Self {
        let Address { vhost, exchange } = downstream;
        let difference = match (vhost == upstream.vhost, exchange == upstream.exchange) {
            (true, true) => String::new(),
            (true, false) => format!(":{exchange}"),
            (false, _) => format!(":{vhost}:{exchange}"),
        };
        let base = format!("federation: {} -> {cluster_name}{difference}", upstream.exchange);
        Self { base, tag: String::new() }
    }

    /// Returns the names for a broker whose cluster name another downstream has too.
    pub(super) fn of_broker(&self, cluster_id: &str) -> Self {
        self.tagged(&digest(cluster_id))
    }

    /// Returns the names of the queue that collects messages while this one is replaced.
    pub(super) fn interim(&self) -> Self {
        self.tagged("interim")
    }

    fn tagged(&self, tag: &str) -> Self {
        Self { base: self.base.clone(), tag: format!("{} ({tag})", self.tag) }
    }

    /// Returns the name of the queue. The end of too long a name is replaced by its digest.
    pub(super) fn queue(&self) -> String {
        let mut name = format!("{}{}", self.base, self.tag);
        if name.len() > QUEUE_BYTES_MAX {
            let digest = digest(&name);
            while name.len() + 1 + digest.len() > QUEUE_BYTES_MAX {
                name.pop();
            }
            name = format!("{name} {digest}");
        }
        name
    }

    pub(super) fn exchange(&self, suffix: Suffix) -> String {
        format!("{} {suffix:?}", self.queue())
    }

    /// Returns the name of the exchange that marks the queue as used by this broker.
    pub(super) fn marker(&self, cluster_id: &str) -> String {
        format!("federation-owner: {}", digest(&format!("{} {cluster_id}", self.queue())))
    }

    /// Returns the name of the exclusive queue that a link holds while it chooses its queue.
    pub(super) fn lock(&self) -> String {
        format!("federation-lock: {}", digest(&self.queue()))
    }

    /// Returns the text that distinguishes the bindings of an internal exchange when they propagate
    /// further. RabbitMQ does not count equal propagated bindings, so one unbind would remove all.
    pub(super) fn label(&self, suffix: Suffix) -> String {
        format!("{suffix:?}{}", self.tag)
    }
}

/// Returns the hash in hexadecimal. Upstreams store it, so it must not change.
fn digest(text: &str) -> String {
    format!("{:016x}", fnv1a(text.bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(vhost: &str, exchange: &str) -> Names {
        Names::new(Address { vhost: "/", exchange: "up" }, "here", Address { vhost, exchange })
    }

    #[test]
    fn names_are_those_of_rabbitmq() {
        assert_eq!(names("/", "up").queue(), "federation: up -> here");
        assert_eq!(names("/", "down").queue(), "federation: up -> here:down");
        assert_eq!(names("v", "up").exchange(Suffix::B), "federation: up -> here:v:up B");
    }

    #[test]
    fn name_of_one_broker_is_stable() {
        let names = names("/", "up").of_broker("a");
        assert_eq!(names.queue(), "federation: up -> here (af63dc4c8601ec8c)");
    }

    #[test]
    fn long_names_fit_and_stay_distinct() {
        let long = "é".repeat(127);
        let (one, other) = (names("v", &format!("{long}1")), names("v", &format!("{long}2")));
        let mut all = vec![one.queue(), other.queue(), one.interim().queue(), one.lock()];
        all.extend([one.exchange(Suffix::A), one.exchange(Suffix::B), one.marker("id")]);
        assert!(all.iter().all(|name| name.len() <= SHORT_STRING_MAX));
        all.sort();
        all.dedup();
        assert_eq!(all.len(), 7);
    }
}
