//! The configuration: one TOML file, with every key also available as an environment variable and
//! the common ones as flags. RabbitMQ's files and variables are read too.
//!
//! | Module | Job |
//! |---|---|
//! | `model`, [`additions`] | the keys and their defaults; larger sections have their own modules |
//! | [`load`] | merges the layers and validates the result |
//! | [`environment`], [`layout`], `rabbitmq` | read RabbitMQ's variables and files |
//! | [`erlang`] | parses Erlang terms |
//! | [`plugins`] | RabbitMQ's plugins and their support |
//! | [`mqtt`] | the settings of MQTT |
//! | `protocols`, [`websocket`] | the listeners of the client protocols that are plugins in RabbitMQ |
//! | [`data_location`], [`data_files`] | find the data directory, and name its contents |
//! | [`formation`] | translates RabbitMQ's peer discovery |
//! | [`topology`], [`vhost_defaults`], [`definitions`] | the objects that a broker starts with |
//! | [`changes`] | compares two configurations for a reload |
//! | [`mod@reference`] | generates the reference page and the JSON Schema |
//!
//! Start reading at [`load::merge_layers`].
//!
//! This crate is internal. `leveret_server::config` re-exports its released items, so a new public
//! member of one of those is `#[doc(hidden)]`.

#![doc(hidden)]
#![forbid(unsafe_code)]

pub mod additions;
pub mod aliases;
pub mod amqp10;
mod auth_backends;
pub mod changes;
pub mod data_files;
pub mod data_location;
mod default_queue_type;
pub mod definitions;
pub mod environment;
pub mod erlang;
pub mod files;
pub mod formation;
pub mod layout;
pub mod load;
mod model;
pub mod mqtt;
mod network;
mod new_vhosts;
mod oauth2;
mod password_hashing;
pub mod plugins;
mod protocols;
mod rabbitmq;
pub mod reference;
mod renamed;
pub mod service_bus;
pub mod shovels;
pub mod sign_on;
pub mod stomp;
pub mod tls;
mod toml_error;
pub mod topology;
mod traces;
mod unsupported;
pub mod values;
pub mod vhost_defaults;
pub mod websocket;

#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

pub use auth_backends::{
    AuthCache, BackendKind, BackendTls, HttpAuth, LdapAuth, LdapBind, LdapQueries, LdapTls,
    MetricsAuthentication,
};
pub use default_queue_type::DefaultQueueType;
pub use load::{ConfigError, Flags};
pub use model::*;
pub use network::Network;
pub use new_vhosts::{NewLimits, NewPolicy, NewUser, NewVhosts};
pub use oauth2::{OAuth2, OAuthProvider, ResourceServer};
pub use password_hashing::PasswordHashing;
#[expect(deprecated, reason = "re-exports a released name")]
pub use renamed::Notices;
pub use shovels::ShovelSettings;
pub use tls::{CrlCheck, ListenerTls, SanLogin, SanType};
pub use traces::Traces;
pub use unsupported::Unenforced;
pub use values::{ByteSize, MemoryWatermark, Secret};
