//! Queues that another node leads, and queues with several copies: what clients of this node do with them, and what this
//! node does, as a leader, for clients of others. A client may so be connected to any node.
//!
//! ```text
//!  the client's node                                        the leader's node
//!  Ports ──▶ Publisher, Consumer, Requests ──── Ask ───▶ Serving ──▶ Queue
//!                                          ◀─── Tell ───
//! ```
//!
//! - What is published is numbered by connection and queue ([`publisher`]) and kept until the leader has settled it. When
//!   somebody else leads, everything that is not settled goes there in its order, and the leader leaves out what it knows
//!   ([`serving`]). So it is with the queue's own node, too, if there are several copies.
//! - A consumer is a mailbox that the leader fills ([`consumer`]). It resumes after a link reset or a leader
//!   change without its client noticing ([`failover`]).
//! - A question is asked again until it is answered ([`requests`]).
//!
//! Ids of connections and consumers have the number of their node in the upper bits, so that a queue may know those of
//! other nodes as it knows its own.
//!
//! *Invariants:* what is published by one connection to one queue is handed over in its order, by one thread at a time. No
//! queue is locked while a lock of this module is held, but for [`Node::lock_consumers`], which comes before all others.

mod confirms;
mod coordinator;
mod leader;
mod numbers;
mod origin;
mod producer;
mod settlements;
mod table;
#[cfg(test)]
mod tests;

pub(crate) use self::confirms::ConfirmRelay;
pub(crate) use self::coordinator::ProxyCoordinator;
pub(crate) use self::leader::LeaderProxy;
pub(crate) use self::origin::{OriginProxy, PendingRequest, RequestKind};
pub(crate) use self::table::ProxyTable;
