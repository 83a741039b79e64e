//! Cluster integration: persisted membership, discovery at startup, graceful stop, and the routes
//! behind `leveret cluster`.
//!
//! A broker joins or leaves a cluster by restarting. The intended change is first written to the
//! data directory ([`membership`]), so a crash in between does not affect the outcome.

mod membership;
pub(crate) mod mutual_tls;
mod peering;
pub(crate) mod routes;
pub(crate) mod start;
mod stop;
mod view;

pub(crate) use membership::is_member;
pub(crate) use peering::{PeerHandler, watch_lease};
pub(crate) use stop::GracefulStop;
pub(crate) use view::{ClusterView, PeerHttpService};
