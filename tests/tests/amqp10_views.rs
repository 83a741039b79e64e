//! What operators see of AMQP 1.0: connections, sessions, links and messages in the HTTP API and
//! in `leveret ctl`.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use leveret_amqp10::{
    AnyTarget, Attach, Begin, Delivery, Flow, Frame, FrameKind, Head, MapBuf, Open, Performative,
    ProtocolHeader, Role, SaslInit, Source, Target, put_data, put_value,
};
use leveret_tests::{Broker, Management, TIMEOUT, eventually, leveret};
use serde_json::{Value, json};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Command, Output};

const WINDOW: u32 = 1000;

/// A connection of `guest` with one session.
pub(crate) struct Peer {
    socket: TcpStream,
    n_sent: u32,
}

impl Peer {
    pub(crate) fn connect(broker: &Broker) -> Self {
        let socket = TcpStream::connect(broker.amqp()).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        let mut peer = Self { socket, n_sent: 0 };
        let initial_response = Some(&b"\0guest\0guest"[..]);
        peer.write(|out| {
            out.extend(ProtocolHeader::Sasl.bytes());
            SaslInit { mechanism: "PLAIN", initial_response, hostname: None }.put(out);
        });
        peer.socket.read_exact(&mut [0; 8]).unwrap();
        let [_mechanisms, _outcome] = [peer.read_frame(), peer.read_frame()];
        peer.write(|out| {
            out.extend(ProtocolHeader::Amqp.bytes());
            Open { container_id: "shop-1", ..Open::default() }.put(out, 0);
            let begin = Begin::default();
            Begin { incoming_window: WINDOW, outgoing_window: WINDOW, ..begin }.put(out, 0);
        });
        peer.socket.read_exact(&mut [0; 8]).unwrap();
        peer.wait_for(|it| matches!(it, Performative::Begin(_)));
        peer
    }

    /// Attaches the sender `out` to a queue, with handle 0.
    pub(crate) fn attach_sender(&mut self, queue: &str) {
        let address = format!("/queues/{queue}");
        let target = Some(AnyTarget::Node(Target { address: Some(&address), ..Target::default() }));
        let attach = Attach { name: "out", role: Role::Sender, target, ..Attach::default() };
        self.write(|out| Attach { initial_delivery_count: Some(0), ..attach }.put(out, 0));
        self.wait_for(|it| matches!(it, Performative::Flow(Flow { handle: Some(0), .. })));
    }

    /// Attaches the receiver `in` to a queue, with handle 1 and a credit of 5.
    pub(crate) fn attach_receiver(&mut self, queue: &str) {
        let address = format!("/queues/{queue}");
        let source = Some(Source { address: Some(&address), ..Source::default() });
        let attach = Attach { name: "in", handle: 1, role: Role::Receiver, ..Attach::default() };
        self.write(|out| Attach { source, ..attach }.put(out, 0));
        self.wait_for(|it| matches!(it, Performative::Attach(_)));
        let flow = Flow {
            incoming_window: WINDOW,
            next_outgoing_id: self.n_sent,
            outgoing_window: WINDOW,
            handle: Some(1),
            link_credit: Some(5),
            ..Flow::default()
        };
        self.write(|out| flow.put(out, 0));
    }

    fn send(&mut self, message: &[u8]) {
        let delivery = Delivery { id: self.n_sent, tag: b"t", ..Delivery::default() };
        self.write(|out| assert_eq!(delivery.put_frames(out, &[message], 4096), 1));
        self.n_sent += 1;
        self.wait_for(|it| matches!(it, Performative::Disposition(_)));
    }

    fn receive(&mut self) -> Vec<u8> {
        self.wait_for(|it| matches!(it, Performative::Transfer(_)))
    }

    fn write(&mut self, fill: impl FnOnce(&mut Vec<u8>)) {
        let mut out = Vec::new();
        fill(&mut out);
        self.socket.write_all(&out).unwrap();
    }

    /// Returns the payload of the next matching frame.
    fn wait_for(&mut self, is_wanted: impl Fn(&Performative<'_>) -> bool) -> Vec<u8> {
        loop {
            let bytes = self.read_frame();
            let (frame, _) = Frame::split(&bytes, u32::MAX).unwrap().unwrap();
            assert_eq!(frame.kind, FrameKind::Amqp);
            let (performative, payload) = Performative::decode(frame.body).unwrap();
            if is_wanted(&performative) {
                return payload.to_vec();
            }
        }
    }

    fn read_frame(&mut self) -> Vec<u8> {
        let mut size = [0; 4];
        self.socket.read_exact(&mut size).unwrap();
        let mut bytes = size.to_vec();
        bytes.resize(u32::from_be_bytes(size) as usize, 0);
        self.socket.read_exact(&mut bytes[4..]).unwrap();
        bytes
    }
}

/// Starts a broker with the queues `q` and `copy`, and connects a sender to `q`.
fn start() -> Option<(Broker, Management, Peer)> {
    let broker = Broker::may_start().then(Broker::start)?;
    let api = Management(broker.management());
    for queue in ["q", "copy"] {
        let (status, _) =
            api.request("PUT", &format!("/api/queues/%2F/{queue}"), r#"{"durable": true}"#);
        assert_eq!(status, 201);
    }
    let mut peer = Peer::connect(&broker);
    peer.attach_sender("q");
    Some((broker, api, peer))
}

fn url(broker: &Broker) -> String {
    format!("http://guest:guest@{}", broker.management())
}

fn run(broker: &Broker, command: &str, arguments: &[&str]) -> Output {
    Command::new(leveret()).args([command, "--url", &url(broker)]).args(arguments).output().unwrap()
}

#[track_caller]
fn ctl(broker: &Broker, arguments: &[&str]) -> String {
    let output = run(broker, "ctl", &[&["-q"][..], arguments].concat());
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn encoded(text: &str) -> String {
    text.bytes().flat_map(|byte| format!("%{byte:02X}").into_bytes()).map(char::from).collect()
}

/// Returns a bare message with a subject, and a map as its value unless `data` is given.
fn order(subject: &str, data: Option<&[u8]>) -> Vec<u8> {
    let (mut head, mut message) = (Head::default(), Vec::new());
    head.properties.subject = Some(subject);
    head.encode(&mut message);
    let map = MapBuf::new(|map| map.entry("id", 42));
    match data {
        Some(data) => put_data(&mut message, data),
        None => put_value(&mut message, |out| out.value(map.view())),
    }
    message
}

#[test]
fn connection_lists_its_sessions_and_links_and_no_channels() {
    let Some((broker, api, mut peer)) = start() else { return };
    peer.send(&order("new", None));
    peer.attach_receiver("q");
    peer.receive();
    let connection = eventually("the session is counted", TIMEOUT, || {
        Some(api.get("/api/connections")[0].clone()).filter(|it| it["channels"] == 1)
    });
    assert_eq!([&connection["protocol"], &connection["container_id"]], ["AMQP 1-0", "shop-1"]);
    let name = connection["name"].as_str().unwrap();
    let path = format!("/api/connections/{}/sessions", encoded(name));
    let session = &api.get(&path)[0];
    let (sender, receiver) = (&session["incoming_links"][0], &session["outgoing_links"][0]);
    assert_eq!(session["outgoing_unsettled_deliveries"], 1);
    assert_eq!([&sender["link_name"], &sender["target_address"]], ["out", "/queues/q"]);
    assert_eq!([&receiver["queue_name"], &receiver["max_message_size"]], ["q", "unlimited"]);
    assert_eq!([&sender["delivery_count"], &receiver["credit"]], [1, 4]);
    assert_eq!(api.get("/api/channels"), json!([]));
    assert_eq!(api.get("/api/overview")["object_totals"]["channels"], 0);
    let consumer = &api.get("/api/consumers")[0];
    assert_eq!([&consumer["consumer_tag"], &consumer["prefetch_count"]], [&json!("1"), &json!(0)]);
    assert_eq!(consumer["arguments"], json!({}));
    let details = &consumer["channel_details"];
    assert_eq!([&details["name"], &details["connection_name"]], [&Value::Null, &json!(name)]);
    let stats = &api.get("/api/queues/%2F/q")["message_stats"];
    assert_eq!([&stats["publish"], &stats["deliver"]], [1, 1]);

    let user = json!({"password": "other", "tags": "management"}).to_string();
    assert_eq!(api.request("PUT", "/api/users/other", &user).0, 201);
    assert_eq!(api.request_as("other:other", "GET", &path).0, 401);

    let pid = name.replace(' ', "");
    assert_eq!(ctl(&broker, &["list_amqp10_connections"]), format!("pid\n{pid}\n"));
    assert_eq!(ctl(&broker, &["list_connections", "container_id"]), "container_id\nshop-1\n");
    assert!(ctl(&broker, &["list_amqp10_sessions", &pid]).contains("\n0\t1\t1\t"));
    let links = ctl(&broker, &["list_amqp10_links", name]);
    assert!(links.ends_with("\n0\t1\tin\treceiver\t/queues/q\t4\t1\n"), "{links}");
}

#[test]
fn operator_finds_and_releases_the_deliveries_of_a_link() {
    let Some((broker, api, mut peer)) = start() else { return };
    peer.send(&order("new", None));
    peer.attach_receiver("q");
    peer.receive();
    let holder = eventually("the link holds the message", TIMEOUT, || {
        let list = api.get("/api/leveret/queues/%2F/q/consumers");
        Some(list["consumers"][0].clone()).filter(|it| it["unacked"] == 1)
    });
    assert!(ctl(&broker, &["list_queue_publishers", "q"]).contains("guest"));
    assert_eq!(
        api.get("/api/leveret/queues/%2F/q/unacked")["messages"].as_array().unwrap().len(),
        1
    );
    let path =
        format!("/api/leveret/queues/%2F/q/consumers/{}/release", holder["id"].as_str().unwrap());
    assert_eq!(api.request("POST", &path, "").1["released"], 1);
    eventually("the message is ready", TIMEOUT, || {
        (api.get("/api/queues/%2F/q")["messages_ready"] == 1).then_some(())
    });
}

#[test]
fn workbench_shows_and_searches_the_subject_and_a_value_body() {
    let Some((broker, api, mut peer)) = start() else { return };
    peer.send(&order("other", Some(b"plain")));
    peer.send(&order("new\x1b[2J", None));
    for filter in [json!({"properties": {"subject": "new\x1b[2J"}}), json!({"json": {"id": 42}})] {
        let path =
            format!("/api/leveret/queues/%2F/q/browse?filter={}", encoded(&filter.to_string()));
        let found = &api.get(&path)["messages"];
        let body = json!({"type": "map", "text": r#"{"id": 42}"#, "truncated": false});
        assert_eq!((&found[0]["amqp10"]["body"], &found[1]), (&body, &Value::Null), "{filter}");
    }
    let table = ctl(&broker, &["browse", "q"]);
    assert!(table.contains("amqp10 map") && table.contains("\tother\n"), "{table}");
    assert!(!table.contains('\x1b'), "{table}");
}

#[test]
fn export_and_edited_replay_keep_the_subject() {
    let Some((broker, api, mut peer)) = start() else { return };
    let sent = [order("first", Some(b"plain")), order("second", None)];
    sent.iter().for_each(|message| peer.send(message));
    let file = broker.data_dir().join("export.jsonl");
    std::fs::write(&file, ctl(&broker, &["export_messages", "q"])).unwrap();
    let file = file.to_str().unwrap();

    let user = json!({"password": "other", "tags": "management"}).to_string();
    assert_eq!(api.request("PUT", "/api/users/other", &user).0, 201);
    let mut other = Command::new(leveret());
    other.args(["ctl", "--url", &url(&broker).replace("guest", "other")]);
    let refused = other.args(["publish_file", "copy", file]).output().unwrap();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("--without-sections"), "{refused:?}");

    ctl(&broker, &["publish_file", "copy", file]);
    let first = &api.get("/api/leveret/queues/%2F/q/browse")["messages"][0]["id"];
    ctl(
        &broker,
        &["replay_message", "q", first.as_str().unwrap(), "--to=copy", "--payload=edited"],
    );
    peer.attach_receiver("copy");
    for expected in [&sent[0], &sent[1], &order("first", Some(b"edited"))] {
        assert!(peer.receive().ends_with(expected));
    }
}

#[test]
fn migration_refuses_a_queue_whose_messages_it_would_change() {
    let Some((old, api, mut peer)) = start() else { return };
    peer.send(&order("new", Some(b"plain")));
    let (new, from, amqp) =
        (Broker::start(), url(&old), format!("amqp://guest:guest@{}", old.amqp()));
    let arguments = ["--from", &from, "--amqp", &amqp, "--without-sections"];
    let refused = run(&new, "migrate", &arguments[..4]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("export_messages"), "{refused:?}");
    assert_eq!(api.get("/api/queues/%2F/q")["messages_ready"], 1);
    assert!(run(&new, "migrate", &arguments).status.success());
    assert_eq!(Management(new.management()).get("/api/queues/%2F/q")["messages"], 1);
}
