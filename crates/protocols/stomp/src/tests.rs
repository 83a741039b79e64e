//! Conversations with a connection on a fake node.

use std::sync::Arc;

use leveret_codec::{PropertiesWriter, Table, TableWriter, Value};
use leveret_frontend::connection::LoginCredentials;
use leveret_frontend::contract::{Broker as _, Event, Protocol as _};
use leveret_frontend::limits::{DRAIN_SILENCE_MS, PAUSED_HEARTBEAT_MS};
use leveret_frontend::{ConnectionEnd, Output, Peer};
use leveret_model::{Body, Command, NewRecord, QueueDeclare};
use leveret_settings::values::ByteSize;

use crate::limits::{
    CLOSE_WAIT_MS, HEAD_BYTES_MAX, HEADERS_MAX, TRANSACTION_BYTES_MAX, WAITING_RESPONSE_BYTES_MAX,
};
use crate::testing::{CONNECT, ID, World};
use crate::{Settings, Transport};

fn without_default_user() -> Settings {
    Settings { default_user: String::new(), ..Settings::default() }
}

/// Builds a frame from its command and headers, separated by spaces.
fn frame(head: &str, body: &str) -> String {
    format!("{}\n\n{body}\0", head.replace(' ', "\n"))
}

fn header<'f>(frame: &'f str, name: &str) -> Option<&'f str> {
    let mut lines = frame.split_once("\n\n")?.0.lines();
    lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

/// Returns each frame's command with its receipt, its error message or its body.
fn summary(frames: &[String]) -> Vec<String> {
    let summarize = |frame: &String| {
        let body = frame.split_once("\n\n").map(|(_, body)| body.trim_end_matches("\0\n"));
        let what = header(frame, "message").or_else(|| header(frame, "receipt-id")).or(body);
        format!("{} {}", frame.lines().next().unwrap(), what.unwrap_or_default()).trim().to_owned()
    };
    frames.iter().map(summarize).collect()
}

impl World {
    fn connected() -> Self {
        let mut world = Self::new(Settings::default());
        world.send(CONNECT);
        assert_eq!(world.said(), ["CONNECTED"]);
        world
    }

    /// Sends frames with the body `x`, and returns the responses.
    fn ask(&mut self, heads: &[&str]) -> Vec<String> {
        self.send(heads.iter().map(|head| frame(head, "x")).collect::<String>());
        self.take_frames()
    }

    fn said(&mut self) -> Vec<String> {
        summary(&self.take_frames())
    }

    /// Gives the waiting commit its next turn, and returns the responses.
    fn next_turn(&mut self) -> Vec<String> {
        let turn = self.node.awaited_turns.pop().unwrap();
        self.node.post(ID, turn);
        summary(&self.ask(&[]))
    }

    fn closes(&mut self) -> bool {
        self.pass(DRAIN_SILENCE_MS);
        self.connection.is_closed()
    }

    fn declare(&mut self, name: &str, arguments: &[(&str, Value)]) {
        let arguments = arguments.iter().map(|(key, value)| ((*key).to_owned(), value.clone()));
        let declare = QueueDeclare {
            vhost: "/".into(),
            name: name.into(),
            server_named: false,
            durable: true,
            exclusive_owner: None,
            auto_delete: false,
            arguments: Table(arguments.collect()),
            user: "guest".into(),
            id: None,
        };
        self.node.apply(&Command::DeclareQueue(declare)).unwrap();
    }

    fn declare_full(&mut self) {
        self.declare(
            "full",
            &[("x-max-length", Value::Long(0)), ("x-overflow", "reject-publish".into())],
        );
    }

    /// Returns the ready and the unacknowledged messages of a queue.
    fn counts(&self, queue: &str) -> Option<(u64, u64)> {
        self.node.contents().into_iter().find(|it| it.0 == queue).map(|it| (it.1, it.2))
    }
}

#[test]
fn connect_negotiates_the_version_and_the_heart_beats() {
    for (offer, version) in
        [("", "1.0"), ("accept-version:1.1,1.0 ", "1.1"), ("accept-version:1.2,2 ", "1.2")]
    {
        let head =
            format!("STOMP {offer}login:guest passcode:guest host:mq.example heart-beat:10,2500");
        let connected = World::new(Settings::default()).ask(&[&head]).remove(0);
        assert_eq!(header(&connected, "version"), Some(version));
        assert_eq!(header(&connected, "heart-beat"), Some("2000,1000"));
    }
}

#[test]
fn bad_first_frames_get_an_error_and_close() {
    for (head, message) in [
        ("CONNECT accept-version:2.0", "Version mismatch"),
        ("CONNECT login:guest passcode:wrong", "Bad CONNECT"),
        ("CONNECT", "Bad CONNECT"),
        ("CONNECT login:guest passcode:guest host:/other", "Bad CONNECT"),
        ("CONNECT heart-beat:soon", "Invalid header"),
        ("SEND destination:/queue/q", "Illegal command"),
        ("CONNECT content-length:70000", "Frame too large"),
        ("\x16\x03\x01", "Malformed frame"),
    ] {
        let mut world = World::new(without_default_user());
        assert_eq!(summary(&world.ask(&[head])), [format!("ERROR {message}")]);
        assert!(world.closes(), "{head}");
    }
    let mut silent = World::new(Settings::default());
    silent.pass(10_000);
    assert_eq!(silent.connection.end(), ConnectionEnd::HandshakeTimeout);
}

#[test]
fn anonymous_login_is_the_default_user_and_follows_loopback_users() {
    let settings = Settings { implicit_connect: true, ..Settings::default() };
    let mut local = World::new(settings.clone());
    assert_eq!(summary(&local.ask(&["SEND destination:q receipt:r"])), ["RECEIPT r"]);
    let mut remote = World::with_peer(settings, Peer::default());
    assert_eq!(summary(&remote.ask(&["CONNECT"])), ["ERROR Bad CONNECT"]);
}

#[test]
fn http_auth_decides_the_user_whatever_the_connect_frame_says() {
    let answer = |password: Option<&[u8]>, connect: &str| {
        let upgrade = password.map(|password| LoginCredentials::new("guest", password));
        let mut world = World::new(Settings::default());
        world.connection.wire.configure(
            Arc::new(without_default_user()),
            Arc::default(),
            Transport::WebSocketWithHttpAuth(upgrade),
        );
        summary(&world.ask(&[connect]))
    };
    let valid = "CONNECT login:guest passcode:guest";
    assert_eq!(answer(Some(b"guest"), "CONNECT login:other passcode:wrong"), ["CONNECTED"]);
    assert_eq!(answer(Some(b"wrong"), valid), ["ERROR Bad CONNECT"]);
    assert_eq!(answer(None, valid), ["ERROR Bad CONNECT"]);
}

#[test]
fn frames_are_the_same_however_they_are_split_and_answered() {
    let input = format!(
        "{CONNECT}\r\nSUBSCRIBE\r\nid:s\r\ndestination:/topic/a.*\r\n\r\n\0\n\
         SEND\ndestination:/topic/a.b%2F\nk\\c:a:\\n\nk\\c:second\ncontent-length:3\n\na\0b\0"
    );
    for step in [1, 2, 7, input.len()] {
        let mut world = World::new(Settings::default());
        world.node.defer = true;
        input.as_bytes().chunks(step).for_each(|part| world.send(part));
        while world.node.n_deferred() > 0 {
            world.node.answer_calls(1);
            world.send([]);
        }
        let frames = world.take_frames();
        assert_eq!(summary(&frames), ["CONNECTED", "MESSAGE a\0b"], "in steps of {step}");
        assert_eq!(header(&frames[1], "destination"), Some("/topic/a.b%2F"));
        assert_eq!(header(&frames[1], "k\\c"), Some("a\\c\\n"));
        assert!(!frames[1].contains("second"));
    }
}

#[test]
fn malformed_and_oversized_frames_close() {
    let (long, many) = ("x".repeat(HEAD_BYTES_MAX), " a:b".repeat(HEADERS_MAX + 1));
    for (input, message) in [
        (frame("SEND a:\\t", ""), "Malformed frame"),
        (frame("SEND colonless", ""), "Malformed frame"),
        (frame("SEND content-length:1", "ab"), "Malformed frame"),
        (frame("SEND content-length:-1", ""), "Malformed frame"),
        ("SEND\na:b\0".to_owned(), "Malformed frame"),
        (format!("SEND\na:{long}"), "Frame too large"),
        (frame(&format!("SEND{many}"), ""), "Frame too large"),
        (format!("SEND\n\n{}", long.repeat(64)), "Frame too large"),
    ] {
        let mut world = World::connected();
        world.send(input);
        assert_eq!(world.said(), [format!("ERROR {message}")]);
        assert!(world.closes());
    }
}

#[test]
fn bad_headers_refuse_only_their_frame() {
    let mut world = World::connected();
    let long = format!("SEND destination:/queue/{}", "q".repeat(256));
    for (head, message) in [
        ("SEND", "Missing destination"),
        ("SEND destination:/elsewhere/q", "Unknown destination"),
        ("SEND destination:/topic/a/b", "Invalid destination"),
        ("SUBSCRIBE destination:/temp-queue/t", "Invalid destination"),
        (&long, "Invalid destination"),
        ("SEND destination:/queue/q priority:256", "Invalid header"),
        ("SEND destination:/queue/q message-id:m", "Invalid header"),
        ("SUBSCRIBE destination:/queue/q ack:later", "Invalid header"),
        ("SUBSCRIBE destination:/topic/t durable:true", "Missing header"),
        ("ACK id:T_s@@session-of-yesterday@@1", "Invalid header"),
        ("UNSUBSCRIBE id:s", "No subscription found"),
        ("COMMIT transaction:t", "Bad transaction"),
        ("PUBLISH", "Bad command"),
    ] {
        let frames = world.ask(&[&format!("{head} receipt:r")]);
        assert_eq!(summary(&frames), [format!("ERROR {message}")], "{head}");
        assert_eq!(header(&frames[0], "receipt-id"), Some("r"));
    }
    assert!(!world.closes() && world.node.contents().is_empty());
}

#[test]
fn receipts_and_errors_wait_for_all_earlier_confirms() {
    let first = [
        "SEND destination:q",
        "BEGIN transaction:t receipt:1",
        "SEND destination:q transaction:t receipt:2",
    ];
    for (last, response) in [
        ("DISCONNECT receipt:4", "RECEIPT 4"),
        ("SEND destination:/exchange/no", "ERROR not_found"),
    ] {
        let mut world = World::connected();
        world.holds_events = true;
        assert!(
            world.ask(&[&first[..], &["COMMIT transaction:t receipt:3", last]].concat()).is_empty()
        );
        world.holds_events = false;
        assert_eq!(summary(&world.ask(&[])), ["RECEIPT 1", "RECEIPT 2", "RECEIPT 3", response]);
        assert!(world.closes());
        assert_eq!(world.counts("q"), Some((2, 0)));
    }
}

#[test]
fn disconnect_without_confirms_ends_in_an_error() {
    let mut world = World::connected();
    world.holds_events = true;
    world.ask(&["SEND destination:q", "DISCONNECT receipt:r"]);
    world.pass(CLOSE_WAIT_MS);
    assert_eq!(world.said(), ["ERROR Confirms timed out"]);
}

#[test]
fn waiting_receipts_stop_the_input_at_their_limit() {
    let mut world = World::connected();
    world.holds_events = true;
    let head =
        format!("SEND destination:q receipt:{}", "r".repeat(WAITING_RESPONSE_BYTES_MAX / 32));
    world.ask(&[&*head; 40]);
    assert_eq!((world.counts("q"), world.connection.wants_read()), (Some((32, 0)), false));
    world.holds_events = false;
    assert_eq!(world.ask(&[]).len(), 40);
}

#[test]
fn rejected_message_gets_an_error_in_place_of_all_later_receipts() {
    let mut world = World::connected();
    world.declare_full();
    let frames = world.ask(&[
        "SEND destination:q receipt:1",
        "SEND destination:full receipt:2",
        "DISCONNECT receipt:3",
    ]);
    assert_eq!(summary(&frames), ["RECEIPT 1", "ERROR Message rejected"]);
    assert_eq!(header(&frames[1], "receipt-id"), Some("2"));
    assert!(world.closes());
}

#[test]
fn commit_acknowledges_only_if_its_messages_are_confirmed() {
    for (target, response, n_left) in
        [("out", "RECEIPT c", 0), ("full", "ERROR Message rejected", 1)]
    {
        let mut world = World::connected();
        world.declare_full();
        let message =
            world.ask(&["SEND destination:q", "SUBSCRIBE id:s destination:q ack:client"]).remove(0);
        let ack = format!("ACK transaction:t id:{}", header(&message, "ack").unwrap());
        let send = format!("SEND transaction:t destination:{target}");
        world.ask(&[
            "BEGIN transaction:t",
            &ack,
            &send,
            "ABORT transaction:t",
            "BEGIN transaction:t",
            &ack,
            &send,
        ]);
        assert_eq!((world.counts("q"), world.counts("out")), (Some((0, 1)), None));
        assert_eq!(summary(&world.ask(&["COMMIT transaction:t receipt:c"])), [response]);
        assert_eq!(world.counts("q"), Some((n_left, 0)));
    }
}

#[test]
fn commit_over_several_turns_keeps_its_order_and_settles_last() {
    let mut world = World::connected();
    world.node.turn_bytes_max = 1;
    let message =
        world.ask(&["SEND destination:q", "SUBSCRIBE id:s destination:q ack:client"]).remove(0);
    let ack = format!("ACK transaction:t id:{}", header(&message, "ack").unwrap());
    world.ask(&["SUBSCRIBE id:o destination:out", "BEGIN transaction:t", &ack]);
    for body in ["1", "2", "3"] {
        world.send(frame("SEND transaction:t destination:out", body));
    }
    assert_eq!(summary(&world.ask(&["COMMIT transaction:t receipt:c"])), ["MESSAGE 1"]);
    assert_eq!(world.next_turn(), ["MESSAGE 2"]);
    assert_eq!(world.counts("q"), Some((0, 1)));
    assert_eq!(world.next_turn(), ["MESSAGE 3", "RECEIPT c"]);
    assert_eq!(world.counts("q"), Some((0, 0)));
}

#[test]
fn commit_converts_no_more_headers_per_turn_than_a_read_brings() {
    const N_FRAMES: u64 = 100;
    let mut world = World::connected();
    world.declare("q", &[]);
    world.ask(&["BEGIN transaction:t"]);
    let send = format!("SEND transaction:t destination:q note:{}", "x".repeat(32_000));
    world.ask(&[send.as_str(); N_FRAMES as usize]);
    let commit = frame("COMMIT transaction:t receipt:c", "");
    let now = world.node.now;
    world.connection.receive(commit.as_bytes(), now, &mut world.node, &mut Output::new());
    let n_converted = world.connection.counters().routed;
    assert!((1..=9).contains(&n_converted), "{n_converted}");
    assert_eq!(summary(&world.ask(&[])), ["RECEIPT c"]);
    assert_eq!(world.counts("q"), Some((N_FRAMES, 0)));
}

#[test]
fn first_of_repeated_headers_counts_among_many_and_through_escapes() {
    let mut world = World::connected();
    world.ask(&["SUBSCRIBE id:s destination:q"]);
    let headers = |value| String::from_iter((0..100).rev().map(|n| format!(" h{n}:{value}")));
    let send = format!("SEND destination:q a\\rb:1{}{} a\rb:2", headers(1), headers(2));
    let message = world.ask(&[&send]).remove(0);
    let expected = format!("\na\\rb:1{}\ncontent-length:", headers(1).replace(' ', "\n"));
    assert!(message.contains(&expected), "{message}");
}

#[test]
fn disconnect_waits_for_a_commit_over_several_turns() {
    let mut world = World::connected();
    world.node.turn_bytes_max = 1;
    let send = "SEND transaction:t destination:out";
    world.ask(&["BEGIN transaction:t", send, send]);
    assert!(world.ask(&["COMMIT transaction:t receipt:c", "DISCONNECT receipt:d"]).is_empty());
    world.pass(2 * CLOSE_WAIT_MS);
    // The client has only got heart-beats.
    assert!(world.said().iter().all(String::is_empty));
    assert!(world.connection.has_buffered_input(), "a lost socket waits for the commit");
    assert_eq!(world.counts("out"), Some((1, 0)));
    assert_eq!(world.next_turn(), ["RECEIPT c", "RECEIPT d"]);
    assert_eq!(world.counts("out"), Some((2, 0)));
}

#[test]
fn failed_commit_publishes_nothing() {
    for is_remote in [false, true] {
        let mut world = World::connected();
        world.node.is_remote = is_remote;
        world.declare_full();
        let frames = world.ask(&[
            "BEGIN transaction:t",
            "SEND transaction:t destination:out receipt:1",
            "COMMIT transaction:t",
            "BEGIN transaction:t",
            "SEND transaction:t destination:out receipt:2",
            "SEND transaction:t destination:full",
            "COMMIT transaction:t",
        ]);
        assert_eq!(summary(&frames), ["RECEIPT 1", "ERROR Message rejected"]);
        assert_eq!(world.counts("out"), Some((1, 0)));
    }
}

#[test]
fn commit_without_the_write_permission_fails_no_delivery() {
    let mut world = World::connected();
    world.declare("q", &[("x-queue-type", "quorum".into()), ("x-delivery-limit", Value::Long(0))]);
    world.declare("out", &[]);
    let message =
        world.ask(&["SEND destination:q", "SUBSCRIBE id:s destination:q ack:client"]).remove(0);
    let ack = format!("ACK transaction:t id:{}", header(&message, "ack").unwrap());
    world.ask(&["BEGIN transaction:t", "SEND transaction:t destination:out", &ack]);
    world.node.permit(".*", "", ".*");
    assert_eq!(summary(&world.ask(&["COMMIT transaction:t"])), ["ERROR access_refused"]);
    assert!(world.closes());
    assert_eq!(world.counts("q"), Some((1, 0)));
}

#[test]
fn commit_needs_the_write_permission_after_its_wait() {
    let mut world = World::connected();
    world.declare("out", &[]);
    world.node.is_remote = true;
    world.holds_events = true;
    world.ask(&[
        "BEGIN transaction:t",
        "SEND transaction:t destination:out",
        "COMMIT transaction:t",
    ]);
    assert!(world.connection.has_buffered_input(), "a lost socket waits for the commit");
    world.node.permit(".*", "", ".*");
    world.holds_events = false;
    assert_eq!(summary(&world.ask(&[])), ["ERROR access_refused"]);
    assert_eq!(world.counts("out"), Some((0, 0)));
}

#[test]
fn visibility_timeout_waits_for_the_end_of_a_transaction_that_settles() {
    for (end, n_unacked) in [("COMMIT transaction:t", 0), ("ABORT transaction:t", 1)] {
        let mut world = World::connected();
        world.declare("q", &[("x-visibility-timeout", Value::Long(2000))]);
        let message =
            world.ask(&["SEND destination:q", "SUBSCRIBE id:s destination:q ack:client"]).remove(0);
        let ack = format!("ACK transaction:t id:{}", header(&message, "ack").unwrap());
        world.ask(&["BEGIN transaction:t", &ack]);
        world.pass(3000);
        assert!(world.ask(&[end]).is_empty());
        world.pass(1000);
        assert_eq!(world.ask(&[]).len() as u64, n_unacked, "redeliveries");
        assert_eq!(world.counts("q"), Some((0, n_unacked)));
    }
}

#[test]
fn open_transaction_holds_only_the_visibility_timeouts_that_it_settles() {
    for (mode, counts) in [("client", (1, 2)), ("client-individual", (2, 1))] {
        let mut world = World::connected();
        world.declare("q", &[("x-visibility-timeout", Value::Long(2000))]);
        world.ask(&["SEND destination:q"; 3]);
        let second = world.ask(&[&format!("SUBSCRIBE id:s destination:q ack:{mode}")]).remove(1);
        let ack = format!("ACK transaction:t id:{}", header(&second, "ack").unwrap());
        world.ask(&["BEGIN transaction:t", &ack, "UNSUBSCRIBE id:s"]);
        world.pass(3000);
        assert_eq!(world.counts("q"), Some(counts), "{mode}");
    }
}

#[test]
fn commit_with_an_unknown_ack_has_no_effect() {
    let mut world = World::connected();
    let message =
        world.ask(&["SEND destination:q", "SUBSCRIBE id:s destination:q ack:client"]).remove(0);
    let ack = format!("ACK transaction:t id:{}", header(&message, "ack").unwrap());
    let send = "SEND transaction:t destination:out";
    world.ask(&["BEGIN transaction:t", send, &ack, &ack, "COMMIT transaction:t"]);
    assert!(world.closes());
    assert_eq!((world.counts("q"), world.counts("out")), (Some((1, 0)), None));
}

#[test]
fn oversized_transactions_close_without_effect() {
    let mut world = World::connected();
    world.ask(&["BEGIN transaction:t"]);
    let body = "x".repeat(2 << 20);
    let send =
        frame(&format!("SEND destination:q transaction:t content-length:{}", body.len()), &body);
    (0..TRANSACTION_BYTES_MAX / body.len()).for_each(|_| world.send(&send));
    assert_eq!(
        (world.said(), world.counts("q")),
        (vec!["ERROR Transaction too large".to_owned()], None)
    );
}

#[test]
fn transactions_of_a_vhost_share_a_limit_until_they_end() {
    let settings =
        Arc::new(Settings { max_transaction_bytes: ByteSize(500), ..Settings::default() });
    let usage = Arc::default();
    let begin = || {
        let mut world = World::new(Settings::default());
        world.connection.wire.configure(Arc::clone(&settings), Arc::clone(&usage), Transport::Tcp);
        world.send(CONNECT);
        world.take_frames();
        let said =
            summary(&world.ask(&["BEGIN transaction:t", "SEND destination:q transaction:t"]));
        (world, said)
    };
    for end in ["COMMIT transaction:t", "ABORT transaction:t", "DISCONNECT"] {
        let (mut first, said) = begin();
        assert_eq!((said, begin().1), (vec![], vec!["ERROR Transaction too large".to_owned()]));
        first.ask(&[end]);
        assert!(begin().1.is_empty(), "{end}");
    }
}

#[test]
fn consumers_and_transactions_count_among_what_clients_create() {
    for head in ["SUBSCRIBE id:a destination:a", "BEGIN transaction:t"] {
        let mut world = World::connected();
        world.ask(&[head]);
        assert!(world.node.objects.used() > 0, "{head}");
        let mut world = World::connected();
        world.node.objects.set_memory(0);
        assert!(world.ask(&[head])[0].starts_with("ERROR"), "{head}");
    }
}

#[test]
fn cumulative_ack_covers_only_its_own_subscription() {
    let mut world = World::connected();
    world.ask(&[
        "SUBSCRIBE id:a destination:a ack:client",
        "SUBSCRIBE id:b destination:b ack:client-individual",
    ]);
    let ids = ["a", "b", "a", "b", "a"].map(|queue| {
        header(&world.ask(&[&format!("SEND destination:{queue}")])[0], "ack").unwrap().to_owned()
    });
    world.ask(&["UNSUBSCRIBE id:a", &format!("ACK id:{}", ids[2])]);
    assert_eq!((world.counts("a"), world.counts("b")), (Some((0, 1)), Some((0, 2))));
    assert!(world.ask(&[&format!("NACK requeue:false id:{}", ids[3])]).is_empty());
    let again = world.ask(&[&format!("NACK id:{}", ids[1])]);
    assert_eq!((header(&again[0], "redelivered"), world.counts("b")), (Some("true"), Some((0, 1))));
    assert_eq!(
        summary(&world.ask(&[&format!("ACK id:{}", ids[0])])),
        ["ERROR precondition_failed"]
    );
}

#[test]
fn cumulative_ack_spares_an_ended_subscription_with_the_same_id() {
    let mut world = World::connected();
    world.ask(&["SEND destination:a", "SUBSCRIBE id:s destination:a ack:client"]);
    world.ask(&["UNSUBSCRIBE id:s", "SUBSCRIBE id:s destination:b ack:client"]);
    let message = world.ask(&["SEND destination:b"]).remove(0);
    world.ask(&[&format!("ACK id:{}", header(&message, "ack").unwrap())]);
    assert_eq!((world.counts("a"), world.counts("b")), (Some((0, 1)), Some((0, 0))));
}

#[test]
fn durable_subscription_has_rabbitmqs_queue_until_it_is_ended_as_durable() {
    let (mut world, queue) = (World::connected(), "stomp-subscription-WDnRtibmzmky_rmyCZJVjA");
    let subscribe = "SUBSCRIBE id:dur destination:/topic/d durable:true auto-delete:false";
    world.ask(&[subscribe, "UNSUBSCRIBE id:dur", "SEND destination:/topic/d"]);
    assert_eq!(world.counts(queue), Some((1, 0)));
    assert_eq!(summary(&world.ask(&[subscribe])), ["MESSAGE x"]);
    world.ask(&["UNSUBSCRIBE id:dur durable:true"]);
    assert_eq!((world.counts(queue), world.closes()), (None, false));
}

#[test]
fn reply_reaches_a_temporary_queue() {
    let mut world = World::connected();
    let request = "SEND destination:q reply-to:/temp-queue/t";
    let requests = world.ask(&["SUBSCRIBE id:s destination:q", request, request]);
    let address = header(&requests[0], "reply-to").unwrap();
    assert_eq!(header(&requests[1], "reply-to"), Some(address));
    let reply = world.ask(&[&format!("SEND destination:{address}")]);
    assert_eq!(header(&reply[0], "subscription"), Some("/temp-queue/t"));
}

#[test]
fn reply_reaches_the_exchange_of_an_amqp_1_0_address() {
    let mut world = World::connected();
    let request = "SEND destination:q reply-to:/exchanges/amq.topic/r.%C3%A9%2Fs";
    let subscribe = "SUBSCRIBE id:r destination:/topic/r.é%2Fs";
    let requests = world.ask(&[subscribe, "SUBSCRIBE id:s destination:q", request]);
    let address = header(&requests[0], "reply-to").unwrap();
    let reply = world.ask(&[&format!("SEND destination:{address}")]);
    assert_eq!(header(&reply[0], "subscription"), Some("r"));
}

#[test]
fn publishers_headers_cannot_break_or_forge_a_frame() {
    let mut table = Vec::new();
    let mut writer = TableWriter::new(&mut table);
    for (name, value) in
        [("a\nack", "1\n\n\0ERROR\r"), ("Content-Length ", "0"), ("user-id", "admin"), ("", "")]
    {
        writer.string(name, value);
    }
    let properties = PropertiesWriter { headers: Some(&table), ..PropertiesWriter::default() };
    let properties = &properties.to_bytes().unwrap();
    for version in ["1.0", "1.2"] {
        let mut world = World::new(Settings::default());
        world.send(CONNECT.replace("1.2", version));
        world.ask(&["SUBSCRIBE id:s destination:q"]);
        let queue = world.node.topology().vhost("/").unwrap().queue("q").unwrap().id;
        let (address, body) = (b"\0\x02q\n", Body::Inline(b"x"));
        let record = NewRecord {
            address,
            properties,
            persistent: false,
            priority: 0,
            expires_at: None,
            body,
        };
        world.node.publish(queue, &record, None);
        let message = world.ask(&[]).remove(0);
        let end = "\nredelivered:false\na\\nack:1\\n\\n\u{fffd}ERROR\\r\ncontent-length:1\n\nx\0\n";
        assert!(
            message.contains("\ndestination:/queue/q%0A\n") && message.ends_with(end),
            "{message}"
        );
    }
}

#[test]
fn heart_beats_are_sent_and_a_silent_client_is_closed() {
    let mut world = World::new(Settings::default());
    world.ask(&["CONNECT login:guest passcode:guest heart-beat:1000,1000"]);
    world.pass(2000);
    assert_eq!(world.take_frames(), ["\n"; 3]);
    world.send("\n");
    world.pass(2999);
    assert!(!world.connection.is_closed());
    world.pass(1);
    assert_eq!(world.connection.end(), ConnectionEnd::HeartbeatTimeout { seconds: 1 });
}

#[test]
fn alarm_holds_back_a_send_without_timing_the_client_out() {
    let mut world = World::new(Settings::default());
    world.ask(&["CONNECT login:guest passcode:guest heart-beat:1000,0"]);
    world.node.post(ID, Event::Alarm(Some("low on memory".into())));
    world.send([]);
    assert_eq!(
        summary(&world.ask(&["BEGIN transaction:t receipt:1", "SEND destination:q receipt:2"])),
        ["RECEIPT 1"]
    );
    world.pass(2 * u64::from(PAUSED_HEARTBEAT_MS));
    assert_eq!(world.take_frames(), ["\n"]);
    world.node.post(ID, Event::Alarm(None));
    assert_eq!(summary(&world.ask(&[])), ["RECEIPT 2"]);
}

#[test]
fn alarm_lets_an_advanced_send_finish_and_the_waiting_ones_do_not_count_as_one_message() {
    for head in ["SEND destination:q content-length:40000", "SEND destination:q"] {
        let mut world = World::connected();
        world.declare("q", &[]);
        let send = frame(head, &"x".repeat(40_000));
        world.send(&send[..39_000]);
        world.node.post(ID, Event::Alarm(Some("low on memory".into())));
        world.send([]);
        world.send(&send.repeat(3)[39_000..]);
        assert_eq!(world.counts("q"), Some((1, 0)));
        let input = world.connection.incomplete_input();
        assert!(input.buffered > send.len(), "{input:?}");
        assert!(input.largest <= send.len(), "{input:?}");
    }
}

#[test]
fn small_send_that_began_before_an_alarm_is_finished_and_the_next_waits() {
    let mut world = World::connected();
    world.send(*b"SEND\ndestination:q\nreceipt:1\n\nbo");
    world.node.post(ID, Event::Alarm(Some("low on memory".into())));
    world.send([]);
    world.send(*b"dy\0");
    assert_eq!(summary(&world.ask(&["SEND destination:q receipt:2"])), ["RECEIPT 1"]);
}

#[test]
fn consumer_timeout_and_forced_close_send_an_error_and_requeue() {
    for (is_forced, message) in
        [(false, "ERROR precondition_failed"), (true, "ERROR connection_forced")]
    {
        let mut world = World::connected();
        world.declare("q", &[("x-consumer-timeout", Value::Long(5000))]);
        world.ask(&["SEND destination:q", "SUBSCRIBE id:s destination:q ack:client"]);
        if is_forced {
            world.node.post(ID, Event::forced_close("maintenance"));
            world.send([]);
        }
        world.pass(7000);
        assert_eq!((world.said(), world.counts("q")), (vec![message.to_owned()], Some((1, 0))));
    }
}

#[test]
fn expired_queue_is_declared_again_by_the_next_send() {
    let mut world = World::connected();
    world.ask(&["SEND destination:q x-expires:10", "SEND destination:q"]);
    world.pass(1000);
    assert_eq!(world.counts("q"), None);
    world.ask(&["SEND destination:q"]);
    assert_eq!(world.counts("q"), Some((1, 0)));
}

#[test]
fn subscribe_declares_a_queue_that_was_deleted_after_it_was_seen() {
    let mut world = World::connected();
    world.declare("page", &[]);
    world.node.defer = true;
    world.ask(&["SUBSCRIBE id:1 destination:/topic/t x-queue-name:page receipt:r"]);
    let deletion = Command::DeleteQueue { vhost: "/".into(), name: "page".into(), id: None };
    world.node.apply(&deletion).unwrap();
    world.node.defer = false;
    world.node.answer_calls(1);
    let frames = world.ask(&["SEND destination:/topic/t"]);
    assert_eq!(summary(&frames), ["RECEIPT r", "MESSAGE x"]);
}
