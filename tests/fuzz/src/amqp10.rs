//! Fuzzes an AMQP 1.0 connection with random, partly corrupted sessions.

use leveret_amqp10::{
    Attach, Begin, DeliveryState, Detach, Disposition, End, Flow, Head, MapBuf, Modified, Open,
    Properties, Role, SenderSettleMode, Source, Symbols, Transfer, put_data, put_value,
};
use leveret_protocol_amqp10::testing::{WIDE, credit, fuzz_connection, login, receiver, sender};
use rand::RngExt as _;
use rand::rngs::StdRng;

use crate::run::Run;

const ADDRESSES: [&str; 6] = ["q", "q", "/queues/q", "/topic/k", "/management", "/exchanges/none"];

pub(crate) fn fuzz(run: &Run) {
    run.fuzz(session, fuzz_connection);
}

/// Generates frames in random order for four links, with a few corrupted bytes.
fn session(random: &mut StdRng) -> Vec<u8> {
    let choice: u8 = random.random();
    let mut input = vec![choice];
    if choice.is_multiple_of(4) {
        input.extend(login("PLAIN", b"\0guest\0guest", &Open::default()));
        Begin { incoming_window: WIDE, ..Begin::default() }.put(&mut input, 0);
    }
    (0..4).for_each(|handle| put_attach(handle, random, &mut input));
    for id in 0..random.random_range(1..60) {
        put_frames(id, random, &mut input);
    }
    for _ in 0..random.random_range(0..3) {
        let at = random.random_range(0..input.len());
        input[at] = random.random();
    }
    input
}

fn put_frames(id: u32, random: &mut StdRng, out: &mut Vec<u8>) {
    let handle = random.random_range(0..4);
    match random.random_range(0..40) {
        0..16 => put_message(handle & !1, id, random, out),
        16..26 => {
            let incoming_window = random.random_range(0..2 * id + 2);
            let (drain, echo) = (random.random_bool(0.3), random.random_bool(0.2));
            let flow = credit(handle | 1, random.random_range(0..id + 2));
            Flow { incoming_window, drain, echo, ..flow }.put(out, 0);
        }
        26..34 => {
            let annotations = MapBuf::new(|map| map.entry("x-why", id));
            let modified =
                Modified { message_annotations: annotations.view(), ..Modified::default() };
            let states = [
                DeliveryState::Accepted,
                DeliveryState::Released,
                DeliveryState::Modified(modified),
            ];
            let (first, state) =
                (random.random_range(0..8), Some(states[random.random_range(0..3)]));
            let (last, settled) = (Some(first + handle), random.random());
            Disposition { role: Role::Receiver, first, last, settled, state, batchable: false }
                .put(out, 0);
        }
        34..39 => {
            Detach { handle, closed: true, error: None }.put(out, 0);
            put_attach(handle, random, out);
        }
        _ => {
            End::default().put(out, 0);
            Begin { incoming_window: 1, ..Begin::default() }.put(out, 0);
            (0..4).for_each(|handle| put_attach(handle, random, out));
        }
    }
}

/// Attaches a sender on an even handle, and a receiver on an odd one.
fn put_attach(handle: u32, random: &mut StdRng, out: &mut Vec<u8>) {
    let address = ADDRESSES[random.random_range(0..ADDRESSES.len())];
    if handle.is_multiple_of(2) {
        return sender(handle, random.random_bool(0.8).then_some(address)).put(out, 0);
    }
    let mut attach = receiver(handle, address);
    if random.random_bool(0.2) {
        let capabilities = Symbols::new(&["temporary-queue"]);
        attach.source = Some(Source { dynamic: true, capabilities, ..Source::default() });
    }
    let snd_settle_mode =
        if random.random() { SenderSettleMode::Settled } else { SenderSettleMode::Mixed };
    let max_message_size = random.random_bool(0.2).then_some(600);
    Attach { snd_settle_mode, max_message_size, ..attach }.put(out, 0);
}

/// Sends a message that is also a management request, in one or two transfers.
fn put_message(handle: u32, id: u32, random: &mut StdRng, out: &mut Vec<u8>) {
    let (mut payload, subject) = (Vec::new(), ["PUT", "GET", "DELETE"][random.random_range(0..3)]);
    let properties =
        Properties { to: Some("/queues/q"), subject: Some(subject), ..Properties::default() };
    Head { properties, ..Head::default() }.encode(&mut payload);
    if random.random() {
        put_data(&mut payload, &[0; 700]);
    } else {
        put_value(&mut payload, |out| out.null());
    }
    let settled = Some(random.random());
    let transfer = Transfer { handle, delivery_id: Some(id), settled, ..Transfer::default() };
    let (first, rest) = payload.split_at(if random.random() { 0 } else { 9 });
    if !first.is_empty() {
        Transfer { more: true, ..transfer }.put(out, 0, first);
    }
    Transfer { aborted: random.random_bool(0.05), ..transfer }.put(out, 0, rest);
}
