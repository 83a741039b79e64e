//! Tests of the conversions between MQTT 5 and the other protocols.

use leveret_amqp10::{self as amqp10, Inbound, InboundOptions, Outbound};
use leveret_amqp10_records::stored_form;
use leveret_codec::Properties as Basic;
use leveret_model::Block;

use super::*;
use crate::codec::properties::{CONTENT_TYPE, CORRELATION_DATA, RESPONSE_TOPIC, USER_PROPERTY};
use crate::message::outbound::Stored;
use crate::testing::settings;

const NOW: Timestamp = Timestamp(1);

fn property(id: u8, parts: &[&[u8]]) -> Vec<u8> {
    let mut encoded = vec![id];
    for part in parts {
        crate::codec::encode::put_binary(&mut encoded, part);
    }
    encoded
}

fn block_of(address: &[u8], properties: &[u8], body: &[u8], sections: Sections<'_>) -> Block {
    let body = Body::Inline(body);
    let record =
        NewRecord { address, properties, persistent: false, priority: 0, expires_at: None, body };
    let mut block = Block::new();
    block.push_with(&record, sections);
    block
}

/// Returns the stored form of a PUBLISH from the client `device`.
fn from_mqtt(settings: &Settings, given: &[u8]) -> Block {
    let properties = properties::Properties(given);
    let message = Message { topic: "t", qos: 0, retain: false, properties, payload: b"m" };
    let client_id = settings.set_client_id_annotation.then_some("device");
    let added = Added { client_id, expiry_ms: None, send_id: None, now: NOW };
    let mut composer = Composer::default();
    let record = composer.compose(settings, &message, added, Marks::default()).unwrap();
    block_of(record.address, record.properties, b"m", record.sections)
}

fn from_amqp10(head: &amqp10::Head<'_>, body: &[u8]) -> Block {
    let mut sent = Vec::new();
    head.encode(&mut sent);
    sent.extend_from_slice(body);
    let message = amqp10::Message::decode(&sent).unwrap();
    let mut inbound = Inbound::default();
    let record = inbound.convert(&message, &InboundOptions::default()).unwrap();
    let sections = Sections::parse(record.encoded_section).unwrap();
    block_of(b"\0\x01t", record.properties, record.body, sections)
}

/// Returns the properties that an MQTT 5 subscriber gets.
fn to_mqtt(block: &Block, exchange: &str) -> Vec<u8> {
    let mut buffer = [0; SHORT_STRING_MAX];
    let stored = Stored::new(block.record(0), exchange, &mut buffer);
    stored.properties(&[], NOW, &mut Vec::new()).to_vec()
}

const DATA: &[u8] = b"\0\x53\x75\xa0\x01m";

#[test]
fn reply_address_and_correlation_survive_a_round_trip_through_amqp_1_0() {
    for (exchange, data) in [("amq.topic", &b"\xff\0"[..]), ("own/x", b"text")] {
        let settings = Settings { exchange: exchange.into(), ..settings() };
        let request =
            [property(RESPONSE_TOPIC, &[b"r/a b"]), property(CORRELATION_DATA, &[data])].concat();
        let forged = property(USER_PROPERTY, &[REPLY_TO_EXCHANGE.as_bytes(), b"forged"]);
        let block = from_mqtt(&settings, &[&request[..], &forged].concat());
        let record = block.record(0);
        let mut outbound = Outbound::default();
        let seen = outbound.head(&stored_form(record.properties(), b"m", record.sections()));
        assert_eq!(seen.properties.correlation_id, amqp10::Value::Binary(data));

        let head = amqp10::Head { properties: seen.properties, ..amqp10::Head::default() };
        let from_service = from_amqp10(&head, DATA);
        assert_eq!(to_mqtt(&from_service, exchange), request);
        assert_eq!(to_mqtt(&from_service, "other"), property(CORRELATION_DATA, &[data]));
    }
}

#[test]
fn binary_correlation_data_survives_without_its_section() {
    let data = property(CORRELATION_DATA, &[b"\xff\0"]);
    let block = from_mqtt(&settings(), &data);
    let echoed = block_of(b"\0\x01t", block.record(0).properties(), b"m", Sections::NONE);
    assert_eq!(to_mqtt(&echoed, "amq.topic"), data);
}

#[test]
fn encoded_body_has_a_content_type_and_a_large_number_its_value() {
    let sent = amqp10::MapBuf::new(|map| map.string_entry("n", amqp10::Value::ULong(u64::MAX)));
    let head = amqp10::Head { application_properties: sent.view(), ..amqp10::Head::default() };
    let wanted = [
        property(CONTENT_TYPE, &[b"message/vnd.rabbitmq.amqp"]),
        property(USER_PROPERTY, &[b"n", b"18446744073709551615"]),
    ];
    assert_eq!(to_mqtt(&from_amqp10(&head, b"\0\x53\x77\xa1\x01v"), "amq.topic"), wanted.concat());
}

#[test]
fn client_id_header_replaces_the_one_that_a_client_claims() {
    let claim = property(USER_PROPERTY, &[CLIENT_ID.as_bytes(), b"other"]);
    let header = |block: &Block| {
        let headers = Basic::new(block.record(0).properties()).headers();
        headers.and_then(|headers| headers.get(CLIENT_ID)?.as_str().map(str::to_owned))
    };
    let annotating = Settings { set_client_id_annotation: true, ..settings() };
    for given in [&[][..], &claim] {
        let block = from_mqtt(&annotating, given);
        assert_eq!(header(&block).as_deref(), Some("device"));
        assert!(to_mqtt(&block, "amq.topic").is_empty());
    }
    assert_eq!(header(&from_mqtt(&settings(), &[])), None);
    assert_eq!(to_mqtt(&from_mqtt(&settings(), &claim), "amq.topic"), claim);
}
