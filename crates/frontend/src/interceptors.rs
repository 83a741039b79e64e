//! Message interceptors, which stamp each published message with its time of arrival and its node.
//!
//! A message is stamped before it is admitted, so routing and every consumer see the stamps. This
//! is on the hot path of a broker that has an interceptor, and allocates nothing per message.

use std::sync::Arc;

use leveret_codec::{
    DecodeError, Properties, PropertiesWriter, RECEIVED_ANNOTATION, RECEIVED_HEADER, TableWriter,
};
use leveret_model::Timestamp;

// rabbitmq: message_interceptors
const NODE_HEADER: &[u8] = b"x-routed-by";

/// The annotation in which AMQP 1.0 consumers get [`RECEIVED_HEADER`]. A publisher's own would take
/// precedence there.
const TIME_ANNOTATION: &[u8] = RECEIVED_ANNOTATION.as_bytes();

/// The interceptors of a node. `None` turns one off.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct Interceptors {
    /// Sets the property `timestamp` and the header `timestamp_in_ms`.
    pub timestamp: Option<StampMode>,
    /// Sets the header `x-routed-by`.
    pub routing_node: Option<StampMode>,
    /// The value of that header.
    pub node_name: Arc<str>,
}

/// The treatment of a value that the publisher has set.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StampMode {
    /// The publisher's value stays.
    IfAbsent,
    /// The broker's value replaces it.
    Overwrite,
}

/// The buffers that a connection reuses for stamped properties.
#[derive(Debug, Default)]
pub(crate) struct StampBuffers {
    headers: Vec<u8>,
    pub(crate) properties: Vec<u8>,
}

impl Interceptors {
    /// Writes `sent` with the stamps to `buffers.properties`.
    pub(crate) fn stamp(
        &self,
        sent: Properties<'_>,
        now: Timestamp,
        buffers: &mut StampBuffers,
    ) -> Result<(), DecodeError> {
        sent.summary()?;
        buffers.headers.clear();
        self.stamp_headers(sent, now, &mut buffers.headers)?;
        let timestamp = match self.timestamp {
            None => sent.timestamp(),
            Some(StampMode::IfAbsent) => sent.timestamp().or_else(|| Some(now.seconds())),
            Some(StampMode::Overwrite) => Some(now.seconds()),
        };
        let stamped = PropertiesWriter {
            headers: Some(&buffers.headers),
            timestamp,
            ..PropertiesWriter::copy_of(sent)
        };
        buffers.properties.clear();
        stamped.write(&mut buffers.properties)
    }

    fn stamp_headers(
        &self,
        sent: Properties<'_>,
        now: Timestamp,
        out: &mut Vec<u8>,
    ) -> Result<(), DecodeError> {
        let mut writer = TableWriter::new(out);
        let mut needs_time = self.timestamp.is_some();
        let mut needs_node = self.routing_node.is_some();
        for field in sent.headers().unwrap_or_default().fields() {
            let field = field?;
            let mode = match field.key {
                RECEIVED_HEADER | TIME_ANNOTATION => self.timestamp,
                NODE_HEADER => self.routing_node,
                _ => None,
            };
            if mode != Some(StampMode::Overwrite) {
                needs_time &= field.key != RECEIVED_HEADER;
                needs_node &= field.key != NODE_HEADER;
                writer.copy(&field);
            }
        }
        if needs_time {
            writer.long(RECEIVED_HEADER, now.0 as i64);
        }
        if needs_node {
            writer.string(NODE_HEADER, &*self.node_name);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::StampMode::{IfAbsent, Overwrite};
    use super::*;

    const NOW: Timestamp = Timestamp(7_250);

    fn stamp(
        timestamp: Option<StampMode>,
        routing_node: Option<StampMode>,
        sent: &[u8],
    ) -> Result<Vec<u8>, DecodeError> {
        let interceptors = Interceptors { timestamp, routing_node, node_name: "here".into() };
        let mut buffers = StampBuffers { headers: vec![1], properties: vec![2] };
        interceptors.stamp(Properties::new(sent), NOW, &mut buffers)?;
        Ok(buffers.properties)
    }

    /// Encodes every property, with this timestamp and these headers.
    fn properties(timestamp: Option<u64>, write: impl FnOnce(&mut TableWriter<'_>)) -> Vec<u8> {
        let mut headers = Vec::new();
        write(&mut TableWriter::new(&mut headers));
        let all = PropertiesWriter {
            content_type: Some(b"a"),
            content_encoding: Some(b"b"),
            headers: Some(&headers),
            delivery_mode: Some(2),
            priority: Some(3),
            correlation_id: Some(b"c"),
            reply_to: Some(b"d"),
            expiration: Some(b"4"),
            message_id: Some(b"e"),
            timestamp,
            type_: Some(b"f"),
            user_id: Some(b"g"),
            app_id: Some(b"h"),
            cluster_id: Some(b"i"),
        };
        all.to_bytes().unwrap()
    }

    #[test]
    fn stamps_are_added_and_everything_else_stays() {
        let sent = properties(None, |table| table.string("own", "v"));
        let expected = properties(Some(7), |table| {
            table.string("own", "v");
            table.long(RECEIVED_HEADER, 7_250);
            table.string(NODE_HEADER, "here");
        });
        for mode in [IfAbsent, Overwrite] {
            assert_eq!(stamp(Some(mode), Some(mode), &sent).unwrap(), expected);
        }
    }

    #[test]
    fn only_overwrite_replaces_the_values_of_the_publisher() {
        let sent = properties(Some(1), |table| {
            table.string(NODE_HEADER, "claimed");
            table.string(NODE_HEADER, "twice");
            table.long(RECEIVED_HEADER, 1);
            table.long(TIME_ANNOTATION, 1);
        });
        assert_eq!(stamp(Some(IfAbsent), Some(IfAbsent), &sent).unwrap(), sent);
        let with_time = properties(Some(7), |table| {
            table.string(NODE_HEADER, "claimed");
            table.string(NODE_HEADER, "twice");
            table.long(RECEIVED_HEADER, 7_250);
        });
        assert_eq!(stamp(Some(Overwrite), None, &sent).unwrap(), with_time);
        let with_node = properties(Some(1), |table| {
            table.long(RECEIVED_HEADER, 1);
            table.long(TIME_ANNOTATION, 1);
            table.string(NODE_HEADER, "here");
        });
        assert_eq!(stamp(None, Some(Overwrite), &sent).unwrap(), with_node);
    }

    #[test]
    fn malformed_properties_are_refused_instead_of_repaired() {
        let sent = properties(None, |table| table.string("own", "v"));
        assert!(stamp(Some(Overwrite), None, &sent[..sent.len() - 1]).is_err());
        assert!(stamp(Some(Overwrite), None, &[0, 0, 0]).is_err());
    }
}
