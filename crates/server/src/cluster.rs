//! This broker as a node of a cluster: what it remembers of that, how it begins, and what `leveret cluster` can ask of it.
//!
//! A broker becomes a node, or stops being one, by starting again within its process: what is to come is written into the
//! data directory first ([`folder`]), so that a crash in between changes nothing.

mod folder;
mod mutual_tls;
mod peering;
pub(crate) mod routes;
pub(crate) mod start;
mod stop;
mod view;

pub(crate) use folder::is_member;
pub(crate) use peering::{Peering, lease};
pub(crate) use stop::Stopping;
pub(crate) use view::{Answers, View};
