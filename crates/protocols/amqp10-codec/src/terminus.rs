//! The two ends of a link.

// spec: 3.5.3 source, 3.5.4 target, 4.5.1 coordinator

use crate::composite::{Symbol, choice, composite};
use crate::{DeliveryState, Map, Symbols};

choice! {
    /// The target of an [`Attach`](crate::Attach).
    AnyTarget {
        Node(Target),
        Coordinator(Coordinator),
    }
}

composite! {
    /// The origin of a link's messages.
    Source<'a> = 0x28 {
        /// The node's address.
        address: Option<&'a str>,
        /// The state that survives: 0 none, 1 the configuration, 2 also unsettled deliveries.
        durable: u32 = 0,
        /// The start of `timeout`: `link-detach`, `session-end`, `connection-close` or `never`.
        expiry_policy: &'a str as Symbol = "session-end",
        /// The seconds until the terminus expires.
        timeout: u32 = 0,
        /// Whether the peer is to create the node.
        dynamic: bool,
        /// The properties of such a node.
        dynamic_node_properties: Map<'a>,
        /// `move` or `copy`.
        distribution_mode: Option<&'a str> as Symbol,
        /// Filters by name, normally described values.
        filter: Map<'a>,
        /// The outcome of deliveries that are settled without one.
        default_outcome: Option<DeliveryState<'a>>,
        /// The symbolic descriptors of the allowed outcomes.
        outcomes: Symbols<'a>,
        /// The extensions that are supported or desired.
        capabilities: Symbols<'a>,
    }

    /// The destination of a link's messages.
    Target<'a> = 0x29 {
        /// The node's address; `None` for an anonymous sender or a dynamic node.
        address: Option<&'a str>,
        /// See [`Source::durable`].
        durable: u32 = 0,
        /// See [`Source::expiry_policy`].
        expiry_policy: &'a str as Symbol = "session-end",
        /// The seconds until the terminus expires.
        timeout: u32 = 0,
        /// Whether the peer is to create the node.
        dynamic: bool,
        /// The properties of such a node.
        dynamic_node_properties: Map<'a>,
        /// The extensions that are supported or desired.
        capabilities: Symbols<'a>,
    }

    /// The target of a link that controls transactions.
    Coordinator<'a> = 0x30 {
        /// The kinds of transactions.
        capabilities: Symbols<'a>,
    }
}
