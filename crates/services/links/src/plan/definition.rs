//! The definition of a link of any kind, which decides when a running link is replaced.

use std::sync::Arc;

use leveret_model::parameter::ParameterValue;
use leveret_model::{Exchange, Timestamp};

use crate::amqp::Request;
use crate::federation::{ExchangeLink, FederatedQueue, QueueLink, Selected};
use crate::{Link, LinkError, Shovel};

/// The definition of a link. It has no `Debug`, because its URIs have credentials.
#[derive(Clone)]
pub enum Definition {
    /// The value of a shovel parameter.
    Shovel(ParameterValue),
    /// A shovel from the configuration.
    StaticShovel(StaticShovel),
    /// A federated exchange and one of its upstreams.
    Exchange(Arc<Exchange>, Arc<Selected>),
    /// A federated queue, one of its upstreams, and the name of its policy.
    Queue(FederatedQueue, Arc<Selected>, Arc<str>),
}

/// A shovel from the configuration.
#[derive(Clone, PartialEq)]
pub struct StaticShovel {
    /// The settings, under the keys of a shovel parameter.
    pub value: ParameterValue,
    /// The declarations at the source and at the destination. Without them, the shovel declares its
    /// queues like a dynamic one.
    pub declarations: Option<(Vec<Request>, Vec<Request>)>,
}

impl Definition {
    /// Creates the link. `defined_at` is the time at which a dynamic shovel was defined.
    ///
    /// # Errors
    /// Fails if the definition cannot run, for example because a URI is malformed.
    #[doc(hidden)]
    pub fn build_at(&self, defined_at: Option<Timestamp>) -> Result<Arc<dyn Link>, LinkError> {
        Ok(match self {
            Self::Shovel(value) => Arc::new(Shovel::new(value)?.defined_at(defined_at)),
            Self::StaticShovel(StaticShovel { value, declarations }) => {
                match declarations.clone() {
                    Some((source, destination)) => {
                        Arc::new(Shovel::with_declarations(value, source, destination)?)
                    }
                    None => Arc::new(Shovel::new(value)?),
                }
            }
            Self::Exchange(exchange, selected) => Arc::new(ExchangeLink::new(exchange, selected)?),
            Self::Queue(queue, selected, policy) => {
                Arc::new(QueueLink::new(queue.clone(), selected, policy)?)
            }
        })
    }
}

/// Ignores the parts of an exchange or queue that its links do not depend on.
impl PartialEq for Definition {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Shovel(a), Self::Shovel(b)) => a == b,
            (Self::StaticShovel(a), Self::StaticShovel(b)) => a == b,
            (Self::Exchange(a, from_a), Self::Exchange(b, from_b)) => {
                let flags = |it: &Exchange| (it.kind, it.durable, it.auto_delete, it.internal);
                flags(a) == flags(b) && a.arguments == b.arguments && from_a == from_b
            }
            (Self::Queue(a, from_a, _), Self::Queue(b, from_b, _)) => a == b && from_a == from_b,
            _ => false,
        }
    }
}
