//! Runs of transfers, deliveries and settlements have the effects of the same ones taken singly.

use leveret_amqp10::{Begin, Detach, Header, SenderSettleMode};
use leveret_frontend::ConnectionSettings;
use leveret_frontend::contract::Protocol as _;
use leveret_frontend::testing::loopback_peer;
use leveret_model::BODY_BY_REFERENCE;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;

/// The link under test, and the one that receives.
const SENDER: u32 = 1;
const RECEIVER: u32 = 2;

fn rarely() -> impl Strategy<Value = bool> {
    proptest::bool::weighted(0.04)
}

/// Generates messages, most of them plain.
fn payload() -> impl Strategy<Value = Vec<u8>> {
    let size = prop_oneof![20 => 0..3usize, 2 => Just(300), 1 => Just(BODY_BY_REFERENCE)];
    let subject = option::weighted(0.15, select(&["a", "b"][..]));
    let parts = (any::<bool>(), option::weighted(0.1, 0..2u8), subject, size, any::<u8>());
    parts.prop_map(|(durable, priority, subject, size, byte)| {
        let header = Header { durable, priority, ..Header::default() };
        let properties = Properties { subject, ..Properties::default() };
        message(&Head { header, properties, ..Head::default() }, &vec![byte; size])
    })
}

prop_compose! {
    /// Generates a channel and a transfer, mostly a valid one of the link under test.
    fn fields()(
        [is_other_channel, is_other_link, more, aborted] in [rarely(), rarely(), rarely(), rarely()],
        has_no_id in rarely(),
        message_format in option::weighted(0.06, 0..2u32),
        settled in option::weighted(0.15, any::<bool>()),
    ) -> (u16, Transfer<'static>) {
        let handle = if is_other_link { TO_QUEUE } else { SENDER };
        let delivery_id = (!has_no_id).then_some(0);
        let plain = Transfer { handle, delivery_id, ..Transfer::default() };
        (is_other_channel.into(), Transfer { message_format, settled, more, aborted, ..plain })
    }
}

/// Returns a world with two sessions, whose first has the queue and all links.
fn world(settle_mode: SenderSettleMode, max_message_size: u64) -> World {
    let config = ConnectionSettings { max_message_size, ..ConnectionSettings::default() };
    let mut world = World::new(Settings::default(), config, loopback_peer());
    world.open(&Open::default());
    let mut begin = Vec::new();
    Begin::default().put(&mut begin, 1);
    world.send(begin);
    world.declare("classic", &[]);
    world.attach(&Attach { snd_settle_mode: settle_mode, ..sender(SENDER, Some("/queues/q")) });
    world.attach(&receiver(RECEIVER, "/queues/q"));
    world
}

proptest! {
    #[test]
    fn messages_pass_in_runs_as_they_do_singly(
        transfers in vec((fields(), payload()), 1..16),
        settle_mode in select(
            &[SenderSettleMode::Mixed, SenderSettleMode::Settled, SenderSettleMode::Unsettled][..]
        ),
        max_message_size in select(&[200, 1 << 20][..]),
    ) {
        let mut frames = Vec::new();
        for (id, ((channel, fields), payload)) in (0..).zip(&transfers) {
            let mut frame = Vec::new();
            let delivery_id = fields.delivery_id.map(|_| id);
            Transfer { delivery_id, ..*fields }.put(&mut frame, *channel, payload);
            frames.push(frame);
        }
        let n = frames.len() as u32;
        let run = |reads: &[Vec<u8>], limits: &[u32]| {
            let mut world = world(settle_mode, max_message_size);
            world.holds_events = true;
            reads.iter().for_each(|bytes| world.send(bytes));
            world.holds_events = false;
            world.send([]);
            limits.iter().for_each(|limit| world.put(credit(RECEIVER, *limit)));
            world.put(credit(RECEIVER, n));
            let counters = world.connection.channel_infos()[0].counters;
            let state = format!("{:?} {counters:?}", world.connection.sessions());
            (world.take_frames(), world.counts(), state)
        };
        prop_assert_eq!(run(&[frames.concat()], &[]), run(&frames, &Vec::from_iter(1..n)));
    }

    #[test]
    fn range_is_settled_as_its_deliveries_are_singly(
        ranges in vec((prop_oneof![Just(0), 0..12u32], 0..6u32, any::<bool>()), 1..6),
    ) {
        let run = |is_split: bool| {
            let mut world = world(SenderSettleMode::Mixed, 1 << 20);
            world.publish((0..12).map(|n| n.to_string()));
            world.put(credit(RECEIVER, 12));
            let mut counts = Vec::new();
            for &(first, n_more, is_accepted) in &ranges {
                let state =
                    if is_accepted { DeliveryState::Accepted } else { DeliveryState::Released };
                if is_split {
                    (first..=first + n_more).for_each(|id| world.put(outcome(id, state)));
                } else {
                    world.put(Disposition { last: Some(first + n_more), ..outcome(first, state) });
                }
                counts.push(world.counts());
            }
            world.put(Detach { handle: RECEIVER, ..Detach::default() });
            world.attach(&receiver(RECEIVER, "/queues/q"));
            world.put(credit(RECEIVER, 12));
            (counts, world.lines())
        };
        prop_assert_eq!(run(false), run(true));
    }
}
