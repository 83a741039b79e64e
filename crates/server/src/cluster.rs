//! Cluster integration: persisted membership, discovery at startup, graceful stop, and the routes
//! behind `leveret cluster`.
//!
//! A broker joins or leaves a cluster by restarting. The intended change is first written to the
//! data directory ([`membership`]), so a crash in between does not affect the outcome.

mod admission;
mod advice;
pub(crate) mod app;
mod builds;
mod discovery;
mod displacement;
pub(crate) mod growth;
mod joining;
mod lease_relay;
mod level_changes;
mod maintenance;
mod majority;
pub(crate) mod membership;
pub(crate) mod mutual_tls;
mod peering;
mod remote;
mod rendezvous;
mod responses;
mod rivals;
pub(crate) mod routes;
pub(crate) mod settings;
mod skew;
mod sources;
mod standing;
pub(crate) mod start;
mod stop;
pub(crate) mod stopped;
mod time_file;
mod view;

pub(crate) use displacement::Displacement;
pub(crate) use maintenance::Maintenance;
pub(crate) use majority::MajorityWatch;
pub(crate) use peering::{PeerHandler, watch_lease};
pub(crate) use remote::Tunnel;
pub(crate) use rivals::{FormerMemberError, check_former_member};
pub(crate) use skew::watch_skew;
pub(crate) use stop::GracefulStop;
pub(crate) use time_file::TimeFile;
pub(crate) use view::{ClusterView, PeerHttpService};

/// Returns the number of messages in the queues that a node leads.
pub(crate) fn count_messages(node: &leveret_node::Node) -> u64 {
    let totals = node.views().totals();
    totals.ready + totals.unacked
}
