//! The `[stream]` section.

use super::InvalidKey;
use super::network::Network;
use super::values::ByteSize;
use super::{network, values};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The range of the frame sizes, besides 0. The upper end fits the largest message.
pub const FRAME_BYTES: std::ops::RangeInclusive<u64> = 64..=513 * 1024 * 1024;

/// The longest host name, in bytes.
const HOST_BYTES_MAX: usize = 255;

/// The `[stream]` section.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Stream {
    /// Listen addresses without TLS, conventionally port 5552. If the key is unset and the plugin
    /// `rabbitmq_stream` is enabled, that port opens on all interfaces.
    #[serde(deserialize_with = "values::one_or_many")]
    pub listen: Vec<String>,
    /// Listen addresses with TLS, conventionally port 5551. They use the TLS settings of AMQP.
    #[serde(deserialize_with = "values::one_or_many")]
    pub tls_listen: Vec<String>,
    /// Host to which clients open their further connections. If it is empty, each client is given
    /// the TLS server name or the address at which it has reached this node.
    pub advertised_host: String,
    /// Port to which clients open their further connections; 0 is the one that they have reached.
    pub advertised_port: u16,
    /// Replaces `stream.advertised_host` for clients with TLS, unless it is empty.
    pub advertised_tls_host: String,
    /// Replaces `stream.advertised_port` for clients with TLS; 0 is the one that they have reached.
    pub advertised_tls_port: u16,
    /// Whether every connection to these addresses must start with a PROXY protocol header.
    pub proxy_protocol: bool,
    /// Addresses or networks that may send that header; other connections are closed. An empty list
    /// trusts every address. Requires `stream.proxy_protocol`.
    #[serde(deserialize_with = "network::list")]
    #[schemars(with = "Vec<String>")]
    pub trusted_proxies: Vec<Network>,
    /// Maximum number of connections to these addresses; further ones are closed. 0 is unlimited.
    pub max_connections: u32,
    /// Maximum size in bytes of a client's frame; a larger one closes the connection. A client may
    /// choose less. With 0, only `amqp.max_message_size` applies.
    pub frame_max: ByteSize,
    /// Maximum size in bytes of a frame before a vhost is open. With 0 it is
    /// `amqp.initial_frame_max`, or 8192 if that is unset.
    pub initial_frame_max: ByteSize,
    /// Heartbeat interval in seconds that is proposed to clients; 0 proposes none.
    pub heartbeat: u16,
    /// Maximum number of partitions with which a client can create a super stream.
    pub max_super_stream_partitions: u32,
    /// Maximum size in bytes of a sub-entry batch after decompression; a larger one is refused.
    pub max_uncompressed_sub_entry_batch_size: ByteSize,
    /// Clients that filter messages again, by their `platform` property in any case, or `*` for
    /// all. Their filters also deliver the messages between nearby matches, which saves round
    /// trips. Other clients get only matching messages.
    #[serde(deserialize_with = "values::one_or_many")]
    pub post_filter_platforms: Vec<String>,
}

impl Default for Stream {
    fn default() -> Self {
        Self {
            listen: Vec::new(),
            tls_listen: Vec::new(),
            advertised_host: String::new(),
            advertised_port: 0,
            advertised_tls_host: String::new(),
            advertised_tls_port: 0,
            proxy_protocol: false,
            trusted_proxies: Vec::new(),
            max_connections: 0,
            frame_max: ByteSize(1024 * 1024),
            initial_frame_max: ByteSize(0),
            heartbeat: 60,
            max_super_stream_partitions: 1000,
            max_uncompressed_sub_entry_batch_size: ByteSize(64 * 1024 * 1024),
            post_filter_platforms: Vec::new(),
        }
    }
}

impl Stream {
    /// Validates the keys that are in use.
    pub fn validate(&self) -> Result<(), InvalidKey> {
        let unusable = |key, reason| Err(InvalidKey { key, reason });
        if self.listen.is_empty() && self.tls_listen.is_empty() {
            return Ok(());
        }
        if self.max_uncompressed_sub_entry_batch_size.0 == 0 {
            return unusable(
                "stream.max_uncompressed_sub_entry_batch_size",
                "must be a size above 0",
            );
        }
        if !self.trusted_proxies.is_empty() && !self.proxy_protocol {
            return unusable("stream.trusted_proxies", "requires stream.proxy_protocol = true");
        }
        for (key, host) in [
            ("stream.advertised_host", &self.advertised_host),
            ("stream.advertised_tls_host", &self.advertised_tls_host),
        ] {
            if host.len() > HOST_BYTES_MAX {
                return unusable(key, "must be a host name of at most 255 bytes");
            }
        }
        for (key, size) in [
            ("stream.frame_max", self.frame_max),
            ("stream.initial_frame_max", self.initial_frame_max),
        ] {
            if size.0 != 0 && !FRAME_BYTES.contains(&size.0) {
                return unusable(key, "must be 0, or 64 bytes to 513MiB");
            }
        }
        Ok(())
    }
}
