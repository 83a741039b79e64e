//! Parses the frames that a client sends. Bytes after a frame's last field are ignored.

use leveret_model::Timestamp;
use leveret_model::queue::tracking::Start;

use crate::frame::{Pairs, Reader, RequestId, SIZE_BYTES, START_AT_OFFSET, key};

/// A frame from a client.
#[derive(Debug)]
pub(crate) enum Command<'a> {
    Request(RequestId, Request<'a>),
    Publish(Publish<'a>),
    Credit {
        subscription: u8,
        n_chunks: u16,
    },
    StoreOffset {
        reference: &'a str,
        stream: &'a str,
        offset: u64,
    },
    Tune {
        frame_bytes_max: u32,
        heartbeat_s: u32,
    },
    Heartbeat,
    /// The response to a ConsumerUpdate. Without a start, that of the subscription applies.
    ConsumerUpdated {
        correlation: u32,
        start: Option<Start>,
    },
}

/// A command that has a response.
#[derive(Debug)]
pub(crate) enum Request<'a> {
    PeerProperties(Pairs<'a>),
    SaslHandshake,
    SaslAuthenticate { mechanism: &'a str, response: &'a [u8] },
    Open { vhost: &'a str },
    Close { code: u16, reason: &'a str },
    CommandVersions { deliver_version_max: u16 },
    DeclarePublisher { publisher: u8, reference: &'a str, stream: &'a str },
    DeletePublisher { publisher: u8 },
    Subscribe(Subscribe<'a>),
    Unsubscribe { subscription: u8 },
    Query { stream: &'a str, query: Query<'a> },
    Change(Change<'a>),
    Metadata { streams: Vec<&'a str> },
    Route { routing_key: &'a str, super_stream: &'a str },
    Partitions { super_stream: &'a str },
}

/// The request for a subscription.
#[derive(Debug)]
pub(crate) struct Subscribe<'a> {
    pub(crate) subscription: u8,
    pub(crate) stream: &'a str,
    pub(crate) start: Start,
    pub(crate) n_chunks: u16,
    pub(crate) properties: Pairs<'a>,
}

/// A question to the leader of a stream.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Query<'a> {
    Sequence { reference: &'a str },
    Offset { reference: &'a str },
    Stats,
    Resolve(Start),
}

/// A change of the topology.
#[derive(Debug)]
pub(crate) enum Change<'a> {
    Create { stream: &'a str, options: Pairs<'a> },
    Delete { stream: &'a str },
    CreateSuper { name: &'a str, partitions: Vec<&'a str>, keys: Vec<&'a str>, options: Pairs<'a> },
    DeleteSuper { name: &'a str },
}

/// A Publish frame, or the rest of one. Its entries are parsed as they are taken. Hot path.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Publish<'a> {
    pub(crate) publisher: u8,
    pub(crate) n_entries: u32,
    pub(crate) entries: Reader<'a>,
    has_filter_values: bool,
}

/// The unit of a publish, with one id and one confirm.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry<'a> {
    pub(crate) id: u64,
    /// Empty if it has none.
    pub(crate) filter_value: &'a [u8],
    /// A message, or the messages of a batch.
    pub(crate) bytes: &'a [u8],
    pub(crate) batch: Option<BatchHeader>,
}

/// The claims of a sub-entry batch about its content.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchHeader {
    pub(crate) codec: u8,
    pub(crate) n_messages: u16,
    pub(crate) expanded_bytes: u32,
}

/// Why a frame is not a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ParseError {
    Unknown { key: u16, version: u16 },
    Malformed { key: u16 },
}

/// The bit of an entry's first byte that marks a sub-entry batch.
const IS_BATCH: u8 = 0x80;

/// Some clients answer Tune with the key of a response.
const TUNE_RESPONSE: u16 = key::TUNE | key::RESPONSE;
const CONSUMER_UPDATE_RESPONSE: u16 = key::CONSUMER_UPDATE | key::RESPONSE;

impl<'a> Command<'a> {
    /// Parses a complete frame.
    pub(crate) fn parse(frame: &'a [u8]) -> Result<Self, ParseError> {
        let mut fields = Reader(&frame[SIZE_BYTES..]);
        let (key, version) =
            fields.u16().zip(fields.u16()).ok_or(ParseError::Malformed { key: 0 })?;
        let is_known = match key {
            key::PUBLISH => version == 1 || version == 2,
            key::PUBLISH_CONFIRM
            | key::PUBLISH_ERROR
            | key::DELIVER
            | key::METADATA_UPDATE
            | key::CONSUMER_UPDATE => false,
            1..=key::RESOLVE_OFFSET | TUNE_RESPONSE | CONSUMER_UPDATE_RESPONSE => version == 1,
            _ => false,
        };
        if !is_known {
            return Err(ParseError::Unknown { key, version });
        }
        Self::parse_content(key, version, fields).ok_or(ParseError::Malformed { key })
    }

    fn parse_content(key: u16, version: u16, mut fields: Reader<'a>) -> Option<Self> {
        Some(match key {
            key::PUBLISH => Self::Publish(Publish {
                publisher: fields.u8()?,
                n_entries: fields.u32()?,
                entries: fields,
                has_filter_values: version == 2,
            }),
            key::CREDIT => Self::Credit { subscription: fields.u8()?, n_chunks: fields.u16()? },
            key::STORE_OFFSET => Self::StoreOffset {
                reference: fields.text()?,
                stream: fields.text()?,
                offset: fields.u64()?,
            },
            key::TUNE | TUNE_RESPONSE => {
                Self::Tune { frame_bytes_max: fields.u32()?, heartbeat_s: fields.u32()? }
            }
            key::HEARTBEAT => Self::Heartbeat,
            CONSUMER_UPDATE_RESPONSE => {
                let correlation = fields.u32()?;
                let _code = fields.u16()?;
                Self::ConsumerUpdated { correlation, start: take_start(&mut fields) }
            }
            _ => {
                let id = RequestId { key, correlation: fields.u32()? };
                Self::Request(id, Request::parse(key, &mut fields)?)
            }
        })
    }
}

impl<'a> Request<'a> {
    fn parse(key: u16, fields: &mut Reader<'a>) -> Option<Self> {
        Some(match key {
            key::PEER_PROPERTIES => Self::PeerProperties(fields.map()?),
            key::SASL_HANDSHAKE => Self::SaslHandshake,
            key::SASL_AUTHENTICATE => {
                Self::SaslAuthenticate { mechanism: fields.text()?, response: fields.bytes()? }
            }
            key::OPEN => Self::Open { vhost: fields.text()? },
            key::CLOSE => Self::Close { code: fields.u16()?, reason: fields.text()? },
            key::COMMAND_VERSIONS => {
                let ranges =
                    fields.list(|range| Some([range.u16()?, range.u16()?, range.u16()?]))?;
                let of_deliver = ranges.into_iter().find(|[key, ..]| *key == key::DELIVER);
                Self::CommandVersions { deliver_version_max: of_deliver.map_or(1, |[.., max]| max) }
            }
            key::DECLARE_PUBLISHER => Self::DeclarePublisher {
                publisher: fields.u8()?,
                reference: fields.text()?,
                stream: fields.text()?,
            },
            key::DELETE_PUBLISHER => Self::DeletePublisher { publisher: fields.u8()? },
            key::SUBSCRIBE => Self::Subscribe(Subscribe {
                subscription: fields.u8()?,
                stream: fields.text()?,
                start: take_start(fields)?,
                n_chunks: fields.u16()?,
                properties: fields.map()?,
            }),
            key::UNSUBSCRIBE => Self::Unsubscribe { subscription: fields.u8()? },
            key::QUERY_SEQUENCE => Self::Query {
                query: Query::Sequence { reference: fields.text()? },
                stream: fields.text()?,
            },
            key::QUERY_OFFSET => Self::Query {
                query: Query::Offset { reference: fields.text()? },
                stream: fields.text()?,
            },
            key::STREAM_STATS => Self::Query { stream: fields.text()?, query: Query::Stats },
            key::RESOLVE_OFFSET => {
                Self::Query { stream: fields.text()?, query: Query::Resolve(take_start(fields)?) }
            }
            key::CREATE => {
                Self::Change(Change::Create { stream: fields.text()?, options: fields.map()? })
            }
            key::DELETE => Self::Change(Change::Delete { stream: fields.text()? }),
            key::CREATE_SUPER_STREAM => Self::Change(Change::CreateSuper {
                name: fields.text()?,
                partitions: fields.list(Reader::text)?,
                keys: fields.list(Reader::text)?,
                options: fields.map()?,
            }),
            key::DELETE_SUPER_STREAM => Self::Change(Change::DeleteSuper { name: fields.text()? }),
            key::METADATA => Self::Metadata { streams: fields.list(Reader::text)? },
            key::ROUTE => Self::Route { routing_key: fields.text()?, super_stream: fields.text()? },
            key::PARTITIONS => Self::Partitions { super_stream: fields.text()? },
            _ => unreachable!("key {key} is no request"),
        })
    }
}

fn take_start(fields: &mut Reader<'_>) -> Option<Start> {
    Some(match fields.u16()? {
        1 => Start::First,
        2 => Start::Last,
        3 => Start::Next,
        START_AT_OFFSET => Start::Offset(fields.u64()?),
        5 => Start::Time(Timestamp(fields.u64()?.cast_signed().max(0).cast_unsigned())),
        _ => return None,
    })
}

impl<'a> Publish<'a> {
    /// Takes the next of the `n_entries`, or returns `None` if it is malformed.
    #[inline]
    pub(crate) fn take_entry(&mut self) -> Option<Entry<'a>> {
        self.n_entries = self.n_entries.checked_sub(1)?;
        let fields = &mut self.entries;
        let id = fields.u64()?;
        let filter_value = if self.has_filter_values { fields.raw_text()? } else { &[] };
        let batch = if fields.0.first()? & IS_BATCH == 0 {
            None
        } else {
            Some(BatchHeader {
                codec: (fields.u8()? & !IS_BATCH) >> 4,
                n_messages: fields.u16()?,
                expanded_bytes: fields.u32()?,
            })
        };
        Some(Entry { id, filter_value, bytes: fields.bytes()?, batch })
    }
}
