//! The shortcuts take the common forms, and agree with the general code on all that they take.

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::{Index, select};

use super::*;
use crate::testing::check_input;

fn number() -> impl Strategy<Value = u32> {
    prop_oneof![Just(0), 0..256u32, any::<u32>()]
}

fn body() -> impl Strategy<Value = Vec<u8>> {
    let sections = b"\0\x53\x77\x41".to_vec();
    prop_oneof![vec(any::<u8>(), 0..4), (254..258usize).prop_map(|n| vec![7; n]), Just(sections)]
}

/// Generates changes of single bytes, often to a count or a format code.
fn changes() -> impl Strategy<Value = Vec<(Index, u8)>> {
    vec((any::<Index>(), prop_oneof![0..16u8, 0x40..0x57u8, 0x70..0x79u8, any::<u8>()]), 16)
}

/// Checks an input, its first bytes, and a copy for each change.
fn check_variants(input: &[u8], changes: Vec<(Index, u8)>) {
    check_input(input);
    for (at, byte) in changes {
        let mut changed = input.to_vec();
        *at.get_mut(&mut changed) = byte;
        check_input(&changed);
        check_input(&input[..at.index(input.len())]);
    }
}

#[test]
fn short_and_wide_lists_are_plain() {
    let expected = Transfer { delivery_id: Some(7), ..Transfer::default() };
    for list in [&b"\xc0\x04\x02\x43\x52\x07"[..], b"\xd0\0\0\0\x07\0\0\0\x02\x43\x52\x07"] {
        let bytes = [b"\0\x53\x14", list, b"rest"].concat();
        assert_eq!(Transfer::decode_plain(&bytes), Some((expected, &b"rest"[..])));
    }
    let outline = Outline::decode(b"\0\x53\x70\x45\0\x53\x75\xa0\x01d");
    assert_eq!(outline, Some(Outline { header: Header::default(), skipped: &[], data: b"d" }));
    assert_eq!(Outline::decode(b"\0\x53\x75\xb0\0\0\0\x01d"), None);
}

proptest! {
    #[test]
    fn plain_transfer_decodes_as_any_other(
        handle in number(),
        [delivery_id, message_format] in [option::of(number()), option::of(number())],
        tag in option::of(vec(any::<u8>(), 0..4)),
        settled: Option<bool>,
        [more, resume, aborted, batchable] in any::<[bool; 4]>(),
        state in option::weighted(0.1, Just(DeliveryState::Accepted)),
        rcv_settle_mode in option::weighted(0.1, Just(ReceiverSettleMode::Second)),
        changes in changes(),
    ) {
        let transfer = Transfer {
            handle,
            delivery_id,
            delivery_tag: tag.as_deref(),
            message_format,
            settled,
            more,
            rcv_settle_mode,
            state,
            resume,
            aborted,
            batchable,
        };
        let bytes = encode(|out| transfer.write(out));
        let is_plain = state.is_none() && rcv_settle_mode.is_none();
        prop_assert_eq!(Transfer::decode_plain(&bytes), is_plain.then_some((transfer, &[][..])));
        check_variants(&bytes, changes);
    }

    #[test]
    fn plain_message_converts_as_any_other(
        [durable, first_acquirer] in any::<[bool; 2]>(),
        priority in option::weighted(0.2, any::<u8>()),
        ttl in option::weighted(0.2, number()),
        delivery_count in number(),
        subject in option::weighted(0.2, Just("s")),
        body in body(),
        changes in changes(),
    ) {
        let header = Header { durable, priority, ttl, first_acquirer, delivery_count };
        let properties = Properties { subject, ..Properties::default() };
        let bytes = message(&Head { header, properties, ..Head::default() }, &body);
        let outline = Outline::decode(&bytes).unwrap();
        prop_assert_eq!((outline.header, outline.data), (header, &body[..]));
        let is_plain = priority.is_none() && ttl.is_none() && subject.is_none();
        let converted = Inbound::convert_plain(&bytes, &InboundOptions::default());
        prop_assert_eq!(converted.is_some(), is_plain);
        check_variants(&bytes, changes);
    }

    #[test]
    fn repeated_record_converts_as_any_other(
        type_ in option::of(select(&[ENCODED_TYPE, b"t"][..])),
        content_type in option::of(select(&[crate::mqtt::ENCODED_CONTENT_TYPE, b"c"][..])),
        is_from_mqtt: bool,
        has_section: bool,
        delivery_count in number(),
        bodies in vec(body(), 2..5),
    ) {
        let record = if has_section {
            let properties = Properties { subject: Some("s"), ..Properties::default() };
            Record::of(&message(&Head { properties, ..Head::default() }, &bodies[0]))
        } else {
            let basic = PropertiesWriter { type_, content_type, ..PropertiesWriter::default() };
            Record::published(&basic, &bodies[0])
        };
        let stored = Stored { is_from_mqtt, ..record.stored() };
        let additions = Additions { delivery_count, ..Additions::default() };
        let (mut repeating, mut general) = (Outbound::default(), Outbound::default());
        repeating.convert(&stored, &additions);
        let is_repeatable = !has_section && !is_from_mqtt && type_ != Some(ENCODED_TYPE);
        for body in &bodies[1..] {
            let expected = general.convert(&Stored { body, ..stored }, &additions);
            prop_assert_eq!(repeating.repeat(body), is_repeatable.then_some(expected));
        }
        repeating.release();
        prop_assert_eq!(repeating.repeat(b""), None);
    }
}
