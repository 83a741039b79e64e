//! Converts between AMQP 1.0 messages and records: 0-9-1 properties, a body, and an extension
//! section with whatever those two lose.
//!
//! | Module | Job |
//! |---|---|
//! | `values` | single values and maps, both ways |
//! | `deaths` | `x-opt-deaths` and `x-death`, both ways |
//! | `to_basic` | the 0-9-1 properties of a message's head |
//! | `from_basic` | the sections that 0-9-1 properties give by themselves |
//! | `mqtt` | the reply address and correlation id of a message from MQTT |
//! | `section` | the extension section's format |
//! | `edits` | applies changes of the stored properties to the sections that were sent |
//! | `inbound`, `outbound` | whole messages |

// rabbitmq: AMQP 1.0 and AMQP 0-9-1 conversions

mod deaths;
mod edits;
mod from_basic;
pub(crate) mod inbound;
mod keys;
pub mod mqtt;
pub(crate) mod outbound;
pub(crate) mod section;
mod to_basic;
pub(crate) mod values;

/// The properties of AMQP 0-9-1, each borrowed.
type Basic<'a> = leveret_codec::PropertiesWriter<'a>;

/// The `type` of a record whose body is encoded sections.
pub const ENCODED_TYPE: &[u8] = b"amqp-1.0";

/// The `app_id` that stands for an empty `group-id` where an empty one would mean none.
pub const EMPTY_GROUP_ID: &str = "\0";

/// The delivery mode of a durable message.
const PERSISTENT: u8 = 2;

/// The prefix of annotations, and of the headers that become annotations.
const ANNOTATION_PREFIX: &str = "x-";
const QUEUE_PREFIX: &str = "/queues/";
const UUID_PREFIX: &[u8] = b"urn:uuid:";

const CC_ANNOTATION: &str = "x-cc";
const CC_HEADER: &str = "CC";
const DEATHS_ANNOTATION: &str = "x-opt-deaths";
const DEATHS_HEADER: &str = "x-death";
const EXCHANGE_ANNOTATION: &str = "x-exchange";
const ROUTING_KEY_ANNOTATION: &str = "x-routing-key";
const TYPE_ANNOTATION: &str = "x-basic-type";

/// The headers for ids that are not short strings.
const MESSAGE_ID_HEADER: &str = "x-message-id";
const CORRELATION_ID_HEADER: &str = "x-correlation-id";

/// The capacity that a converter's buffer keeps when it is released.
const KEPT_BYTES_MAX: usize = 4 << 10;

fn is_annotation(key: &[u8]) -> bool {
    key.starts_with(ANNOTATION_PREFIX.as_bytes())
}

/// Whether a header adds routing keys, and so cannot stand for an application property.
fn is_routing_header(key: &[u8]) -> bool {
    matches!(key, b"CC" | b"BCC")
}

fn release(buffer: &mut Vec<u8>) {
    if buffer.capacity() > KEPT_BYTES_MAX {
        *buffer = Vec::new();
    }
}
