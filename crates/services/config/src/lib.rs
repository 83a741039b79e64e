//! The configuration: one TOML file, with every key also available as an environment variable and
//! the common ones as flags. RabbitMQ's files and variables are read too.
//!
//! A module imports only from the modules below it in this table; `cargo xtask tidy` checks that.
//!
//! | Module | Job |
//! |---|---|
//! | [`load`] | merges the layers and validates the result |
//! | `reference` | generates the reference page |
//! | [`changes`] | compares two configurations for a reload |
//! | [`topology`] | the topology that a broker starts with |
//! | [`vhost_defaults`] | the objects that a new vhost starts with |
//! | [`definitions`] | lists the definitions files to import |
//! | `rabbitmq` | translates RabbitMQ's files |
//! | `unsupported` | finds the restrictions that would have no effect |
//! | `protocols` | the default listeners and the checks of the further client protocols |
//! | [`plugins`] | RabbitMQ's plugins and their support |
//! | [`formation`] | translates RabbitMQ's peer discovery |
//! | [`data_location`] | finds the data directory |
//! | [`layout`] | finds RabbitMQ's files |
//! | [`environment`] | reads RabbitMQ's variables |
//! | `toml_error` | describes errors without their values |
//! | `schema` | derives the JSON Schema and the known keys |
//! | [`websocket`] | finds and validates the sections of WebSocket listeners |
//! | [`tls`] | the effective TLS settings of each listener |
//! | `model` | `Config`, its smaller sections and their defaults |
//! | [`interceptors`] | the section of message interceptors |
//! | [`service_bus`] | the section of Service Bus |
//! | `auth_backends` | the sections of the authentication backends |
//! | `oauth2` | the section of OAuth 2 |
//! | [`sign_on`] | the section of single sign-on |
//! | `definitions_section` | the section of definitions |
//! | `new_vhosts` | the section of defaults for vhosts |
//! | [`shovels`] | the section of static shovels |
//! | `traces` | the section of tracing |
//! | `web_section` | the section of a WebSocket listener |
//! | `tls_section` | the TLS section of a listener |
//! | `permissions` | the permissions of a configured user |
//! | [`aliases`] | former names of keys |
//! | [`erlang`] | parses Erlang terms |
//! | [`files`] | reads files, also through a container's mounts |
//! | [`data_files`] | names the contents of the data directory |
//! | `process` | the names of leveret's variables, and of the host |
//! | `spelling` | compares the names of keys |
//! | `table` | TOML tables by dotted paths |
//! | `error` | `ConfigError` |
//!
//! Start reading at [`load::merge_layers`]. The protocols' sections are in `leveret-settings`.
//!
//! This crate is internal. `leveret_server::config` re-exports its released items, so a new public
//! member of one of those is `#[doc(hidden)]`. [`renamed`] has the released forms of the sections
//! that have grown.

#![doc(hidden)]
#![forbid(unsafe_code)]

pub mod aliases;
mod auth_backends;
pub mod changes;
pub mod data_files;
pub mod data_location;
pub mod definitions;
mod definitions_section;
pub mod environment;
pub mod erlang;
mod error;
pub mod files;
pub mod formation;
pub mod interceptors;
pub mod layout;
pub mod load;
mod model;
mod new_vhosts;
mod oauth2;
mod permissions;
pub mod plugins;
mod process;
mod protocols;
mod rabbitmq;
pub mod reference;
pub mod renamed;
mod schema;
pub mod service_bus;
pub mod shovels;
pub mod sign_on;
mod spelling;
mod table;
pub mod tls;
mod tls_section;
mod toml_error;
pub mod topology;
mod traces;
mod unsupported;
pub mod vhost_defaults;
mod web_section;
pub mod websocket;

#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

pub use auth_backends::{
    AuthCache, BackendKind, BackendTls, HttpAuth, LdapAuth, LdapBind, LdapQueries, LdapTls,
    MetricsAuthentication,
};
pub use definitions_section::{Definitions, DefinitionsTls};
pub use error::UNREADABLE_PASSPHRASE;
pub use leveret_settings::network::Network;
pub use leveret_settings::{amqp10, mqtt, stomp, stream, values};
pub use load::{ConfigError, Flags};
pub use model::*;
pub use new_vhosts::{NewLimits, NewPolicy, NewUser, NewVhosts};
pub use oauth2::{NamelessTokens, OAuth2, OAuthProvider, ResourceServer};
pub use permissions::Permissions;
pub use shovels::ShovelSettings;
pub use tls::{CrlCheck, ListenerTls, SanLogin, SanType};
pub use tls_section::Verify;
pub use traces::Traces;
pub use unsupported::Unenforced;
pub use values::{ByteSize, MemoryWatermark, Secret};
