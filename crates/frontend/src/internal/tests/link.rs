//! Tests of the internal client as the local end of a link.

use bytes::BytesMut;

use super::*;
use crate::declarer::TopologyRequest;

/// Returns a link whose first channel is open, with `n` messages in `q`.
fn link(n: usize) -> Fixture {
    let mut f = Fixture::unopened(ConnectionSettings::default(), |_| ());
    let (client_properties, login) = (Table::new(), None);
    f.client.introduce(Introduction { client_properties, login, channel_max: 0, frame_max: 0 });
    f.client.submit(Request::Open { vhost: "/".into() });
    assert_eq!(exchange(&mut f, 1, Request::OpenChannel { confirm: false }), "opened opened");
    (0..n).for_each(|_| f.client.submit(forward("q")));
    assert_eq!(read(&mut f, 1), "");
    f
}

fn forward(queue: &str) -> Request {
    let address = encode_address(b"", queue.as_bytes());
    let bytes = BytesMut::from(&[&address[..], &[0, 0], b"body"].concat()[..]);
    Request::Forward { message: PackedMessage::new(bytes, [0, address.len(), 2]), mandatory: true }
}

fn subscribe() -> Request {
    Request::Subscribe {
        queue: "q".into(),
        tag: "c".into(),
        no_ack: false,
        arguments: Table::new(),
    }
}

fn exchange(f: &mut Fixture, channel: u16, request: Request) -> String {
    f.client.submit_on(channel, request);
    read(f, channel)
}

/// Runs the link and the node until both are idle, and describes the responses of a channel.
fn read(f: &mut Fixture, channel: u16) -> String {
    loop {
        f.node.flush();
        if let Some((_, event)) = f.node.take_event() {
            f.client.event(event, NOW, &mut f.node, &mut f.out);
        } else if f.client.has_work() {
            f.client.receive(&[], NOW, &mut f.node, &mut f.out);
        } else if let Some((_, queue, deliveries)) = f.node.next_deliveries() {
            let refused = deliveries.iter().filter(|it| !f.client.deliver(it, &mut f.out));
            refused.for_each(|delivery| f.node.give_back(queue, delivery));
        } else {
            break;
        }
        f.client.batch_end(&mut f.out);
    }
    let mut words = Vec::new();
    while let Some(response) = f.client.next_response_on(channel) {
        match response {
            Response::Delivered(run) => words.extend(run.messages().map(|it| it.tag.to_string())),
            other => {
                words.extend(format!("{other:?}").split([' ', '(']).next().map(str::to_lowercase))
            }
        }
    }
    words.extend(f.client.take_channel_error(channel).map(|error| error.code.0.to_string()));
    words.join(" ")
}

#[test]
fn consumer_gets_its_prefetch_and_more_for_each_ack() {
    let mut f = link(5);
    f.client.submit(Request::SetPrefetch(2));
    assert_eq!(exchange(&mut f, 1, subscribe()), "subscribed 1 2");
    assert_eq!(exchange(&mut f, 1, Request::SettleThrough { tag: 2, how: Settlement::Ack }), "3 4");
    assert_eq!(f.counts("q"), (1, 2));
    assert_eq!(exchange(&mut f, 1, Request::CloseChannel), "channelclosed");
    assert_eq!(f.counts("q"), (3, 0));
}

#[test]
fn channel_is_closed_only_once_its_consumer_is_cancelled() {
    let mut f = link(0);
    assert_eq!(exchange(&mut f, 1, subscribe()), "subscribed");
    f.node.defer = true;
    assert_eq!(exchange(&mut f, 1, Request::CloseChannel), "");
    f.node.defer = false;
    assert_eq!(exchange(&mut f, 1, Request::OpenChannel { confirm: false }), "");
    f.node.answer_calls(f.node.n_deferred());
    assert_eq!(read(&mut f, 1), "channelclosed opened");
}

#[test]
fn refused_request_closes_only_its_own_channel() {
    let mut f = link(1);
    assert_eq!(exchange(&mut f, 1, subscribe()), "subscribed 1");
    for (name, expected) in [("missing", "opened 404"), ("q", "opened done")] {
        f.client.submit_on(2, Request::OpenChannel { confirm: false });
        let check = Request::Topology(Box::new(TopologyRequest::CheckQueue { name: name.into() }));
        assert_eq!(exchange(&mut f, 2, check), expected);
    }
    assert_eq!(f.counts("q"), (0, 1));
}

#[test]
fn consumer_needs_the_read_permission() {
    let mut f = link(1);
    f.permit(".*", "");
    assert_eq!(exchange(&mut f, 1, subscribe()), "403");
}

#[test]
fn alarm_holds_messages_back_until_it_clears() {
    let mut f = link(0);
    f.node.post(ID, Event::Alarm(Some("low on disk".into())));
    assert_eq!(exchange(&mut f, 1, forward("q")), "");
    assert_eq!((f.client.blocked_reason(), f.counts("q")), (Some("low on disk"), (0, 0)));
    f.node.post(ID, Event::Alarm(None));
    assert_eq!(exchange(&mut f, 1, forward("missing")), "unroutable");
    assert_eq!((f.client.blocked_reason(), f.counts("q")), (None, (1, 0)));
}

#[test]
fn requests_and_deliveries_count_as_traffic() {
    let mut f = link(10);
    let counters = f.client.counters();
    assert_eq!(counters.frames_received, 2 + 10);
    assert!(counters.bytes_received > 10 * 4);
    let sent = f.out.total();
    exchange(&mut f, 1, subscribe());
    assert!(f.out.total() > sent + 10 * 4);
}

#[test]
fn link_keeps_the_reserved_header() {
    let mut f = link(0);
    f.node.environment.reserved_header = "sender".into();
    let publish = Publish { properties: with_claims(), ..message("", "q") };
    exchange(&mut f, 1, Request::Publish(publish));
    f.client.submit(Request::Get { queue: "q".into(), no_ack: true });
    f.client.receive(&[], NOW, &mut f.node, &mut f.out);
    let Some(Response::Message(message)) = f.client.next_response() else { panic!("no message") };
    assert_eq!(message.record().properties(), with_claims());
}
