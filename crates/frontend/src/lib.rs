//! The contract between a client protocol and the node.

#![forbid(unsafe_code)]

mod broker;
mod config;
mod info;
pub mod limits;
mod output;
mod protocol;
mod returns;

pub use broker::{
    Answer, Broker, Call, CloseReason, Counts, Declared, Event, Screening, Tap, TapEvent, Watchers,
};
pub use config::{ConnectionConfig, Mechanism, PRODUCT_VERSION, Peer};
pub use info::{
    ChannelInfo, ConnectionCounters, ConnectionEnd, ConnectionInfo, ConnectionState, ConsumerInfo,
    FlowsInfo, MessageCounters, SIZE_CLASSES, size_class,
};
pub use output::Output;
pub use protocol::{Protocol, Put};
pub use returns::with_returns;
