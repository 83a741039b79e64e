//! A queue leader's bookkeeping of the producers and consumers that reach it through a proxy.
//!
//! Replication and the group commit read these tables too, so they sit below the proxy.

mod consumers;
mod producers;

pub(crate) use self::consumers::{Released, RemoteConsumers};
pub(crate) use self::producers::{Admitted, Gap, ProducerTable};
