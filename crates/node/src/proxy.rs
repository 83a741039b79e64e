//! Lets a client use any queue from any node, through the queue's leader.
//!
//! The *origin* node is the one that the client is connected to. Publishes to a replicated queue go
//! through the proxy even if the origin is the leader, so that they survive a failover.
//!
//! ```text
//!  origin node                                                    leader node
//!  NodeBroker ──▶ OriginProxy ──── ProxyRequest ───▶ LeaderProxy ──▶ Queue
//!                             ◀──── ProxyEvent ─────
//! ```
//!
//! - Publishes are numbered per connection and queue ([`producer`]) and retained until the leader
//!   confirms them ([`confirms`]). After a failover the origin resends the unconfirmed ones in
//!   order, and the leader skips those that it has ([`crate::remote`]).
//! - A proxied consumer is an inbox that the leader fills. It resumes after a peer connection reset
//!   or a failover without its client noticing.
//! - A request is resent until it is answered.
//!
//! *Invariant:* the publishes of one connection to one queue are sent in order, by one thread at a
//! time.

mod annotations;
mod confirms;
mod coordinator;
mod leader;
mod numbers;
mod origin;
mod packing;
mod producer;
mod rejections;
mod settlements;
mod table;
#[cfg(test)]
mod tests;

pub(crate) use self::confirms::ConfirmRelay;
pub(crate) use self::coordinator::ProxyCoordinator;
pub(crate) use self::leader::LeaderProxy;
pub(crate) use self::origin::{OriginProxy, PendingRequest, RequestKind, overwrites};
pub(crate) use self::table::ProxyTable;
