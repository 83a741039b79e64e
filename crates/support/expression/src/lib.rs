//! Conditions and actions over a message's fields: the filters of streams, and subscription rules.
//!
//! | Constructor | Input |
//! |---|---|
//! | [`Condition::stream_sql`] | RabbitMQ's `amqp:sql-filter`; see `docs/reference/filters.md` |
//! | [`Condition::properties`] | the pairs of AMQP's two property filters |
//! | [`Condition::rule_sql`] | a Service Bus SQL filter, with its parameters |
//! | [`Condition::equalities`] | the pairs of a Service Bus correlation filter |
//! | [`Action::parse`] | a Service Bus SQL action, which evaluates to a list of [`Change`]s |
//!
//! Parse once, charge `size_bytes()` to the vhost, and implement [`Message`]:
//!
//! ```
//! use leveret_expression::{Condition, Context, Field, Message, Value};
//!
//! struct Order;
//!
//! impl Message for Order {
//!     fn get(&self, field: &Field<'_>) -> Option<Value<'_>> {
//!         match field {
//!             Field::Subject => Some(Value::Text("order.created")),
//!             Field::Application(name) if name.matches(b"amount") => Some(Value::Int(500)),
//!             _ => None,
//!         }
//!     }
//! }
//!
//! let filter = Condition::stream_sql("p.subject LIKE 'order.%' AND amount > 100")?;
//! assert!(filter.matches(&Order, Context { now_ms: 0, random: 0 }));
//! # Ok::<(), leveret_expression::Error>(())
//! ```
//!
//! An [`Error`] is the user's fault, and its text is meant for the user.
//! A [`Fault`] arises from one message, and makes the operation's result unknown.
//! Each operation takes time linear in its operands, and [`limits`] bounds the rest.
//! A condition allocates only to build strings and for a `LIKE` pattern that is not a constant.
//! The parsed forms have no stored format: store the text and parse it again.
//!
//! Rules differ from stream filters in more than spelling:
//!
//! | | Stream filter | Rule |
//! |---|---|---|
//! | keywords and names | case matters | any case |
//! | `"x"` | a string | a name |
//! | `5 / 2` | 2.5 | 2 |
//! | an integer result beyond 64 bits | becomes a float | a fault |
//! | `%` with a float, `+` with strings | a fault | allowed |
//! | comparison of unlike types | false, and `<>` is true | a fault |
//! | null, and an absent system property | unknown | a value that equals only null |
//! | a UUID and a string | compared as bytes | the string is read as a UUID |
//! | `LIKE` on a number, a boolean or a UUID, and `+` of one with a string | a fault | its text |
//!
//! This crate is internal.

#![doc(hidden)]
#![forbid(unsafe_code)]

mod action;
mod condition;
mod error;
mod evaluator;
mod field;
mod lexer;
mod like;
pub mod limits;
mod operators;
mod parser;
#[cfg(test)]
mod tests;
mod tree;
mod value;

pub use action::{Action, Change};
pub use condition::Condition;
pub use error::{Error, Fault};
pub use evaluator::{Context, Message};
pub use field::{Field, Name};
pub use value::{OwnedValue, Value};
