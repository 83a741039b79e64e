//! Released items that the product no longer uses, each with its adapter.
//!
//! The product's [`contract`] has the same four names. A released `Broker` or `Protocol` implements
//! its namesake there, so every function with such a bound accepts both.

mod broker;
mod config;
mod forward;
mod messages;
mod protocol;
#[cfg(test)]
mod tests;

use leveret_model::{NewRecord, Record, Routed, Timestamp};

use crate::{ClientState, Screening, contract, route_deferred_at};

pub use broker::Broker;
pub use config::ConnectionConfig;
pub use messages::{Call, CloseReason, Event};
pub use protocol::Protocol;

/// Routes a staged message again at commit, because a stateful exchange deferred its decision
/// ([`Screening::is_deferred`]). `stored` is the staged message and `record` the form in which it
/// is published. Calls `on_routed` with the result, unless the exchange has been deleted.
pub fn route_deferred<B: contract::Broker>(
    stored: &Record<'_>,
    record: &NewRecord<'_>,
    client: &mut ClientState,
    broker: &mut B,
    on_routed: impl FnOnce(&Routed),
) -> Screening {
    route_deferred_at(stored, record, Screening::default(), Timestamp(0), client, broker, on_routed)
}
