//! Bridges and devices that speak MQTT 3.1.1, not always by the book.

use super::*;

const PINGRESP: [u8; 2] = [0xD0, 0];

fn connect_311(client_id: &str, level: u8, flags: u8) -> Vec<u8> {
    packet(0x10, &[&text("MQTT"), &[level, flags, 0, 0], &text(client_id)])
}

#[test]
fn bridge_gets_the_retain_flag_and_not_its_own_messages() {
    for (level, is_bridge) in [(0x84, true), (0x04, false)] {
        let mut world = world();
        let (site, ..) = world.try_connect(&connect_311("site", level, 0));
        world.ask(site, &packet(0x82, &[&[0, 1], &text("t"), &[0]]));
        let own = packet(0x30, &[&text("t"), b"own"]);
        assert_eq!(world.ask(site, &own).is_empty(), is_bridge);
        world.drop_socket(site);
        let (site, ..) = world.try_connect(&connect_311("site", level, 0));
        let office = world.clean("office");
        world.send(office, &publish(0x31, "t", 0, "m"));
        assert_eq!(world.packets(site), [packet(0x30 | u8::from(is_bridge), &[&text("t"), b"m"])]);
    }
}

#[test]
fn connect_flags_without_a_meaning_are_ignored_before_mqtt_5() {
    for flag in [0x01, 0x08, 0x18, 0x20] {
        let mut world = world();
        assert_eq!(world.try_connect(&connect_311("a", 4, CLEAN | flag)).1, [0, 0]);
        let strict = connect_packet("a", CLEAN | flag, NO_PROPERTIES, &[]);
        assert_eq!(world.try_connect(&strict).1, [0, 0x81]);
    }
}

#[test]
fn harmless_irregular_packets_are_accepted_before_mqtt_5() {
    let packets = |properties: &[u8]| {
        let topic = text("t");
        let subscribe =
            |first, id, bits| packet(first, &[&[0, id], properties, &text("s"), &[bits]]);
        [
            (packet(0x38, &[&topic, properties]), None),
            (packet(0x32, &[&topic, &[0, 0], properties]), Some(ack(0x40, 0))),
            (ack(0x42, 7), None),
            (ack(0x40, 0), None),
            (subscribe(0x8A, 1, 1), Some(vec![0x90, 3, 0, 1, 1])),
            (subscribe(0x82, 0, 1), Some(vec![0x90, 3, 0, 0, 1])),
            (subscribe(0x82, 1, 0xFD), Some(vec![0x90, 3, 0, 1, 1])),
            (packet(0xAB, &[&[0, 1], properties, &topic]), Some(ack(0xB0, 1))),
            (vec![0xC2, 0], Some(PINGRESP.to_vec())),
            (vec![0xC0, 0x80, 0], Some(PINGRESP.to_vec())),
        ]
    };
    let mut world = world();
    let (device, ..) = world.try_connect(&connect_311("device", 4, CLEAN));
    for (irregular, answer) in packets(&[]) {
        assert_eq!(world.ask(device, &irregular), Vec::from_iter(answer), "{irregular:?}");
        assert!(!world.is_closed(device), "{irregular:?}");
    }
    for (irregular, _) in packets(NO_PROPERTIES) {
        let client = world.clean("a");
        world.send(client, &irregular);
        assert!(world.is_closed(client), "{irregular:?}");
    }
}

#[test]
fn irregular_packets_that_could_lose_or_misroute_a_message_are_refused() {
    for harmful in [
        packet(0x34, &[&text("t"), &[0, 0]]),
        packet(0x30, &[&text("t/+")]),
        packet(0x30, &[&text("t\0")]),
        packet(0x82, &[&[0, 1], &text("s"), &[0, 0]]),
    ] {
        let mut world = world();
        let (device, ..) = world.try_connect(&connect_311("device", 4, CLEAN));
        world.send(device, &harmful);
        assert!(world.is_closed(device), "{harmful:?}");
    }
}
