//! Tests of messages from MQTT, and of the addresses to which they ask for replies.

use super::*;
use crate::mqtt::{
    ENCODED_CONTENT_TYPE, REPLY_TO_EXCHANGE, REPLY_TO_TOPIC, parse_exchange_address,
};
use leveret_codec::ValueView;

fn from_mqtt(properties: &PropertiesWriter<'_>, body: &[u8]) -> Vec<u8> {
    let record = Record::published(properties, body);
    check_record(&Stored { is_from_mqtt: true, ..record.stored() })
}

#[test]
fn request_has_a_reply_address_and_binary_correlation_data() {
    for (exchange, address) in
        [(None, "/exchanges/amq.topic/r.a%20b"), (Some("x/y"), "/exchanges/x%2Fy/r.a%20b")]
    {
        let mut headers = Vec::new();
        let mut table = TableWriter::new(&mut headers);
        table.string(REPLY_TO_TOPIC, "r.a b");
        table.value("x-correlation-id", ValueView::ByteArray(b"\xff\0"));
        if let Some(exchange) = exchange {
            table.string(REPLY_TO_EXCHANGE, exchange);
        }
        let properties = PropertiesWriter { headers: Some(&headers), ..Default::default() };
        let delivered = from_mqtt(&properties, b"m");
        let seen = Message::decode(&delivered).unwrap().head.properties;
        assert_eq!(seen.reply_to, Some(address));
        assert_eq!(seen.correlation_id, Value::Binary(b"\xff\0"));
        let parts = [exchange.unwrap_or("amq.topic"), "r.a b"].map(Vec::from);
        assert_eq!(parse_exchange_address(address.as_bytes()), Some(parts));

        let delivered = Record::published(&properties, b"m").deliver();
        assert_eq!(Message::decode(&delivered).unwrap().head.properties, Properties::default());
    }
    let properties = PropertiesWriter { correlation_id: Some(b"c1"), ..Default::default() };
    let delivered = from_mqtt(&properties, b"m");
    let seen = Message::decode(&delivered).unwrap().head.properties;
    assert_eq!(seen.correlation_id, Value::Binary(b"c1"));
}

#[test]
fn encoded_payload_becomes_its_sections_only_if_it_is_valid() {
    let content_type = Some(ENCODED_CONTENT_TYPE);
    let properties = PropertiesWriter { content_type, ..Default::default() };
    for (body, is_data) in [(&b"\0\x53\x77\xa1\x01v"[..], false), (b"garbage", true)] {
        let delivered = from_mqtt(&properties, body);
        let message = Message::decode(&delivered).unwrap();
        assert_eq!(message.body.kind() == BodyKind::Data, is_data);
    }
}

#[test]
fn route_that_a_publisher_names_becomes_no_header() {
    let annotations = map(&[("x-exchange", "fake".into()), ("x-routing-key", "fake".into())]);
    let mut sent = Vec::new();
    Head { annotations: annotations.view(), ..Head::default() }.encode(&mut sent);
    put_data(&mut sent, b"m");
    assert!(Record::of(&sent).basic().headers().is_none());
}
