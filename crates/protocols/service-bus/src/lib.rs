//! Azure Service Bus entities as ordinary queues, exchanges and bindings, without IO. This crate is
//! internal.
//!
//! | Entity | In the topology |
//! |---|---|
//! | queue `Q` | the quorum queues `Q` and `Q/$DeadLetterQueue`, with `x-service-bus` |
//! | topic `T` | the `x-service-bus-topic` exchange `T` |
//! | subscription `S` | the queue `T/Subscriptions/S`, as `Q` |
//! | rule | a binding from `T` to that queue, whose key is the rule's name |
//!
//! | Job | Start at |
//! |---|---|
//! | find the entity of a link | [`Address`] |
//! | verify a token | [`SasKeys`] |
//! | the keys of one entity | [`AuthorizationRule`] |
//! | read entities | [`read`], [`Description`] |
//! | change entities | [`Planner`] |
//! | find the entities with `AutoDeleteOnIdle` | [`idle`] |
//! | read and write the XML of the administration API | [`atom`] |
//! | read a `Config.json` | [`emulator`] |

#![doc(hidden)]
#![forbid(unsafe_code)]

mod address;
mod arguments;
pub mod atom;
mod authorization;
mod description;
pub mod duration;
pub mod emulator;
mod error;
pub mod idle;
mod names;
mod plan;
pub mod read;
#[cfg(test)]
mod tests;
mod token;

pub use address::{Address, Entity, SubQueue, TRANSFER_DEAD_LETTERS, path_of};
pub use authorization::{AUTHORIZATION_RULES_MAX, AuthorizationRule, Claims, Right, SealedRules};
pub use description::{Description, Kind, Times};
pub use error::Error;
pub use leveret_model::behaviour::Status;
pub use leveret_model::exchange::rules::{
    CORRELATED, Correlation, DEFAULT_RULE, Filter, Rule, Sql,
};
pub use names::{check_property_name, dead_letter_queue, subscription_queue};
pub use plan::{EntityPlan, Need, Planner};
pub use token::{EMULATOR_KEY_NAME, EMULATOR_KEY_SECRET, Grant, SasKey, SasKeys, TokenError};
