//! Tests `leveret migrate` with streams, large messages, queues that restrict their consumers,
//! targets that refuse messages, and signals.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use leveret_tests::codec::PropertiesWriter;
use leveret_tests::{
    Broker, Client, FieldTable, Folder, Management, Options, Outgoing, TIMEOUT, arguments, basic,
    eventually, leveret, queue, text, uri_without_links, web_server,
};
use rustix::process::{Pid, Signal, kill_process};

struct Brokers {
    old: Broker,
    /// The URI at which the command consumes. By default the old broker acts like RabbitMQ there.
    source: String,
    new: Broker,
    /// A client of the old broker with confirms.
    client: Client,
    /// The command's current directory.
    folder: Folder,
}

impl Brokers {
    fn start(target: &Options) -> Option<Self> {
        let (old, new) = (Broker::own(&Options::default())?, Broker::own(target)?);
        let mut client = Client::connect(&old);
        client.confirms(1);
        Some(Self {
            source: uri_without_links(&old),
            old,
            new,
            client,
            folder: Folder::new("migrate"),
        })
    }

    /// Starts brokers whose target accepts messages of up to 100 kB.
    fn with_small_target() -> Option<Self> {
        let options = Options::default().set("LEVERET_AMQP_MAX_MESSAGE_SIZE", "100000");
        Self::start(&options.set("LEVERET_MANAGEMENT_MAX_BODY_SIZE", "100000"))
    }

    fn fill(&mut self, queue: &str, arguments: FieldTable, sizes: &[usize]) {
        self.client.declare_durable(1, queue, arguments);
        self.publish(queue, sizes);
    }

    fn publish(&mut self, queue: &str, sizes: &[usize]) {
        for size in sizes {
            self.client.publish_confirmed(1, &Outgoing::new("", queue, vec![b'x'; *size]));
        }
    }

    /// Returns the migrate command without a target.
    fn command(&self) -> Command {
        let mut command = Command::new(leveret());
        command.args(["migrate", "--amqp", &self.source, "--from"]);
        command.arg(format!("http://guest:guest@{}", self.old.management()));
        command.current_dir(self.folder.path());
        command
    }

    /// Runs the migration and returns whether it succeeded, and its output.
    fn migrate(&self) -> (bool, String) {
        let output = self.command().arg("--data-dir").arg(self.new.data_dir()).output().unwrap();
        let output_text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.success(), output_text)
    }

    #[track_caller]
    fn migrate_fails_with(&self, reason: &str) {
        let (succeeded, output_text) = self.migrate();
        assert!(!succeeded && output_text.contains(reason), "{output_text}");
    }

    /// Returns the ready message counts on the old and the new broker.
    fn counts(&self, queue: &str) -> [u32; 2] {
        [&self.old, &self.new].map(|broker| Client::connect(broker).counts(1, queue).0)
    }

    fn redeliveries(&self) -> u64 {
        let overview = Management(self.old.management()).get("/api/overview");
        overview["message_stats"]["redeliver"].as_u64().unwrap_or(0)
    }
}

fn quorum(key: &str, value: impl Into<leveret_tests::AMQPValue>) -> FieldTable {
    arguments([("x-queue-type", text("quorum")), (key, value.into())])
}

#[test]
fn messages_up_to_the_largest_size_move_in_order_without_redelivery() {
    let Some(mut brokers) = Brokers::start(&Options::default()) else { return };
    let mut sizes: Vec<usize> = (0..60).map(|n| 320_000 + n).collect();
    sizes.extend([16 << 20, 0, 1]);
    brokers.fill("large", quorum("x-delivery-limit", 0), &sizes);
    let (succeeded, output_text) = brokers.migrate();
    assert!(succeeded, "{output_text}");
    let mut client = Client::connect(&brokers.new);
    let moved = std::iter::from_fn(|| client.get(1, "large", true));
    assert_eq!(moved.map(|message| message.body.len()).collect::<Vec<_>>(), sizes);
    assert_eq!((brokers.counts("large"), brokers.redeliveries()), ([0, 0], 0));
}

fn stream() -> FieldTable {
    arguments([("x-queue-type", text("stream"))])
}

/// Returns the first `n` messages of a stream, after checking that it has no others.
fn read_stream(broker: &Broker, name: &str, n: usize) -> Vec<leveret_tests::Message> {
    let mut client = Client::connect(broker);
    assert_eq!(client.counts(1, name).0 as usize, n);
    client.prefetch(1, u16::MAX);
    let arguments = arguments([("x-stream-offset", text("first"))]);
    client.call(1, basic::Consume { queue: name.into(), arguments, ..Default::default() });
    (0..n).map(|_| client.next_message(1)).collect()
}

fn body_sizes(broker: &Broker, name: &str, n: usize) -> Vec<usize> {
    read_stream(broker, name, n).iter().map(|message| message.body.len()).collect()
}

#[test]
fn stream_is_copied_once_with_its_properties_and_continued_by_later_runs() {
    let Some(mut brokers) = Brokers::start(&Options::default()) else { return };
    brokers.fill("empty", stream(), &[]);
    brokers.fill("log", stream(), &[1, 2]);
    let properties = PropertiesWriter { message_id: Some(b"id"), ..Default::default() };
    brokers.client.publish_confirmed(1, &Outgoing::new("", "log", "abc").with(&properties));
    let (succeeded, output_text) = brokers.migrate();
    assert!(succeeded && output_text.contains("new offsets and arrival times"), "{output_text}");
    brokers.publish("log", &[4, 5]);
    assert!(brokers.migrate().0);
    // A client of the target does not disturb a run that has nothing to add.
    let mut client = Client::connect(&brokers.new);
    client.confirms(1);
    client.publish_confirmed(1, &Outgoing::new("", "log", "client"));
    assert!(brokers.migrate().0);
    assert_eq!(body_sizes(&brokers.old, "log", 5), [1, 2, 3, 4, 5]);
    brokers.publish("log", &[7]);
    brokers.migrate_fails_with("log in /: the stream at the target has other messages");
    assert_eq!(body_sizes(&brokers.new, "log", 6), [1, 2, 3, 4, 5, 6]);
    let copy = &read_stream(&brokers.new, "log", 6)[2];
    assert_eq!(copy.properties().message_id(), Some(&b"id"[..]));
    assert_eq!(copy.headers().get("x-migrated-offset").unwrap().as_i64(), Some(2));
}

#[test]
fn failed_copy_of_a_stream_is_repeated_without_duplicates() {
    let Some(mut brokers) = Brokers::with_small_target() else { return };
    brokers.fill("log", stream(), &[1, 2, 1_000_000, 4]);
    for _ in 0..2 {
        brokers.migrate_fails_with("log in /: a message of 1000000 bytes is too large");
        assert_eq!(body_sizes(&brokers.new, "log", 2), [1, 2]);
    }
}

#[test]
fn copy_of_a_stream_is_not_continued_from_another_stream_or_across_a_gap() {
    let Some(mut brokers) = Brokers::start(&Options::default()) else { return };
    let mut limited = stream();
    limited.insert("x-max-length-bytes".into(), 2000.into());
    limited.insert("x-stream-max-segment-size-bytes".into(), 1000.into());
    brokers.fill("a-replaced", stream(), &[1, 2]);
    brokers.fill("b-limited", limited, &[1]);
    assert!(brokers.migrate().0);
    brokers.client.call(1, queue::Delete { queue: "a-replaced".into(), ..Default::default() });
    brokers.fill("a-replaced", stream(), &[3, 4, 5]);
    brokers.publish("b-limited", &[1000; 10]);
    let (succeeded, output_text) = brokers.migrate();
    for reason in ["is a copy of another stream", "has removed the offsets 1 to"] {
        assert!(!succeeded && output_text.contains(reason), "{output_text}");
    }
    assert_eq!([brokers.counts("a-replaced")[1], brokers.counts("b-limited")[1]], [2, 1]);
}

#[test]
fn duplicates_from_simultaneous_copies_of_a_stream_are_reported() {
    let Some(mut brokers) = Brokers::start(&Options::default()) else { return };
    brokers.fill("log", stream(), &[1]);
    assert!(brokers.migrate().0);
    let headers = read_stream(&brokers.new, "log", 1)[0].headers().as_bytes().to_vec();
    let properties = PropertiesWriter { headers: Some(&headers), ..Default::default() };
    let mut client = Client::connect(&brokers.new);
    client.confirms(1);
    client.publish_confirmed(1, &Outgoing::new("", "log", "x").with(&properties));
    brokers.migrate_fails_with("two runs have written");
}

#[test]
fn refused_vhost_names_the_command_for_its_broker_and_a_remaining_guest_is_named() {
    let Some(mut brokers) = Brokers::start(&Options::default()) else { return };
    brokers.fill("log", stream(), &[1]);
    let (old, new) = (Management(brokers.old.management()), Management(brokers.new.management()));
    for (api, name) in [(&old, "anna"), (&new, "ben")] {
        let user = format!(r#"{{"password": "{name}", "tags": "administrator"}}"#);
        assert_eq!(api.request("PUT", &format!("/api/users/{name}"), &user).0, 201);
    }
    let migrate = || {
        let mut command = Command::new(leveret());
        command.args(["migrate", "--from", &format!("http://anna:anna@{}", old.0)]);
        command.args(["--amqp", &format!("amqp://anna:anna@{}", brokers.old.amqp())]);
        let output = command.args(["--url", &format!("http://ben:ben@{}", new.0)]).output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    };
    let output_text = migrate();
    assert!(output_text.contains("rabbitmqctl set_permissions -p / anna '.*'"), "{output_text}");
    assert!(!output_text.contains("delete_user guest"), "{output_text}");
    let all = r#"{"configure": ".*", "write": ".*", "read": ".*"}"#;
    assert_eq!(old.request("PUT", "/api/permissions/%2F/anna", all).0, 201);
    assert_eq!(old.request("DELETE", "/api/users/guest", "").0, 204);
    let output_text = migrate();
    assert!(output_text.contains("leveret ctl set_permissions -p / ben '.*'"), "{output_text}");
    assert!(output_text.contains("leveret ctl delete_user guest"), "{output_text}");
}

#[test]
fn queues_with_single_active_or_exclusive_consumers_are_moved_or_reported() {
    let Some(mut brokers) = Brokers::start(&Options::default()) else { return };
    brokers.fill("a-busy", quorum("x-single-active-consumer", true), &[1; 5]);
    brokers.fill("b-idle", quorum("x-single-active-consumer", true), &[1; 5]);
    brokers.fill("c-classic", arguments([("x-single-active-consumer", true.into())]), &[1; 5]);
    brokers.fill("d-exclusive", FieldTable::default(), &[1; 5]);
    let mut consumer = Client::connect(&brokers.old);
    consumer.prefetch(1, 1);
    for (name, exclusive) in [("a-busy", false), ("c-classic", false), ("d-exclusive", true)] {
        consumer.call(1, basic::Consume { queue: name.into(), exclusive, ..Default::default() });
        let _held = consumer.next_message(1);
    }
    brokers.migrate_fails_with("a-busy in /: its single active consumer");
    let counts = ["a-busy", "b-idle", "c-classic", "d-exclusive"].map(|name| brokers.counts(name));
    assert_eq!(counts, [[4, 0], [0, 5], [0, 4], [0, 4]]);
}

#[test]
fn a_failure_keeps_an_auto_delete_queue_and_does_not_stop_later_queues() {
    let Some(mut brokers) = Brokers::with_small_target() else { return };
    let declare = queue::Declare {
        queue: "a-auto".into(),
        durable: true,
        auto_delete: true,
        ..Default::default()
    };
    brokers.client.call(1, declare);
    brokers.publish("a-auto", &[1, 1, 1_000_000, 1]);
    brokers.fill("b-later", FieldTable::default(), &[100_000; 10]);
    brokers.migrate_fails_with("a-auto in /: a message of 1000000 bytes is too large");
    assert_eq!([brokers.counts("a-auto"), brokers.counts("b-later")], [[2, 2], [0, 10]]);
}

#[test]
fn repeated_failures_never_exceed_the_delivery_limit() {
    let Some(mut brokers) = Brokers::with_small_target() else { return };
    brokers.fill("limited", quorum("x-delivery-limit", 1), &[1_000_000, 1, 1]);
    // Another client has used up the only redelivery of every message.
    let mut other = Client::connect(&brokers.old);
    (0..3).for_each(|_| drop(other.get(1, "limited", false).unwrap()));
    other.close();
    brokers.migrate_fails_with("3 messages at the delivery limit were republished");
    for _ in 0..3 {
        brokers.migrate_fails_with("too large");
    }
    assert_eq!(brokers.counts("limited"), [3, 0]);
}

#[test]
fn a_message_at_its_limit_that_cannot_be_republished_is_saved_in_a_file() {
    let Some(mut brokers) = Brokers::with_small_target() else { return };
    brokers.fill("limited", quorum("x-delivery-limit", 0), &[1_000_000]);
    let mut headers = Vec::new();
    leveret_tests::codec::TableWriter::new(&mut headers).string("x-deduplication-header", "id");
    let properties = PropertiesWriter { headers: Some(&headers), ..Default::default() };
    brokers.client.publish_confirmed(1, &Outgoing::new("", "limited", "saved").with(&properties));
    brokers.migrate_fails_with("copies are in leveret-migrate-");
    let file = std::fs::read_dir(brokers.folder.path()).unwrap().next().unwrap().unwrap();
    let line = std::fs::read_to_string(file.path()).unwrap();
    let path = "/api/leveret/queues/%2F/limited/messages";
    assert_eq!(Management(brokers.new.management()).request("POST", path, &line).0, 200);
    assert_eq!(Client::connect(&brokers.new).get(1, "limited", true).unwrap().text(), "saved");
}

#[test]
fn a_full_target_queue_gets_no_duplicates_and_later_runs_take_nothing() {
    let Some(mut brokers) = Brokers::start(&Options::default()) else { return };
    brokers.fill("short", FieldTable::default(), &[1; 8]);
    let policy = r#"{"pattern": "short", "definition": {"max-length": 5}}"#;
    let (status, _) =
        Management(brokers.new.management()).request("PUT", "/api/policies/%2F/p", policy);
    assert!(status < 300);
    for _ in 0..3 {
        brokers.migrate_fails_with("at its length limit");
    }
    assert_eq!((brokers.counts("short"), brokers.redeliveries()), ([3, 5], 0));
}

#[test]
fn a_byte_limit_is_counted_as_the_target_counts_it_and_nothing_is_evicted() {
    let Some(mut brokers) = Brokers::start(&Options::default()) else { return };
    let mut headers = Vec::new();
    leveret_tests::codec::TableWriter::new(&mut headers).string("h", "x".repeat(100));
    let properties = PropertiesWriter { headers: Some(&headers), ..Default::default() };
    let mut resident = Client::connect(&brokers.new);
    resident.confirms(1);
    for kind in ["classic", "quorum"] {
        let of_kind = || arguments([("x-queue-type", text(kind))]);
        brokers.client.declare_durable(1, kind, of_kind());
        for _ in 0..30 {
            let message = Outgoing::new("", kind, vec![b'x'; 100]).with(&properties);
            brokers.client.publish_confirmed(1, &message);
        }
        resident.declare_durable(1, kind, of_kind());
        resident.publish_confirmed(1, &Outgoing::new("", kind, "resident"));
    }
    let policy = r#"{"pattern": "", "definition": {"max-length-bytes": 2100}}"#;
    let (status, _) =
        Management(brokers.new.management()).request("PUT", "/api/policies/%2F/p", policy);
    assert!(status < 300);
    brokers.migrate_fails_with("quorum in /: the queue at the target is at its length limit");
    assert_eq!([brokers.counts("classic"), brokers.counts("quorum")], [[10, 21], [21, 10]]);
    for kind in ["classic", "quorum"] {
        assert_eq!(resident.get(1, kind, true).unwrap().text(), "resident");
    }
}

#[test]
fn a_connected_consumer_causes_a_warning() {
    let Some(mut brokers) = Brokers::start(&Options::default()) else { return };
    brokers.fill("used", FieldTable::default(), &[]);
    brokers.client.consume(1, "used", "other", false);
    let (succeeded, output_text) = brokers.migrate();
    assert!(succeeded && output_text.contains("used in / has 1 consumers"), "{output_text}");
}

/// A migration that has received a signal while a mock target withholds its response to the first
/// batch.
struct Interrupted {
    child: Child,
    /// The sizes of the batches after the first.
    batches: Receiver<usize>,
    first_batch: usize,
    /// The target responds once this is dropped.
    stall: Option<SyncSender<()>>,
}

impl Interrupted {
    /// More than one prefetch window.
    const N_MESSAGES: usize = 520;

    fn by(signal: Signal, brokers: &mut Brokers) -> Self {
        brokers.fill("limited", quorum("x-delivery-limit", 0), &[1; Self::N_MESSAGES]);
        brokers.fill("next", FieldTable::default(), &[1]);
        let (report, batches) = sync_channel(Self::N_MESSAGES);
        let (stall, stalled) = sync_channel(0);
        let target = web_server(move |asked| {
            let n = asked.body["messages"].as_array().map_or(0, Vec::len);
            if n > 0 {
                report.send(n).unwrap();
                stalled.recv().unwrap_err();
            }
            (200, format!(r#"{{"put": {n}}}"#))
        });
        let mut command = brokers.command();
        command.args(["--url", &format!("http://{target}")]);
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let first_batch = batches.recv_timeout(TIMEOUT).unwrap();
        kill_process(Pid::from_child(&child), signal).unwrap();
        let mut notice = String::new();
        BufReader::new(child.stderr.as_mut().unwrap()).read_line(&mut notice).unwrap();
        assert!(notice.starts_with("Stopping"), "{notice}");
        Self { child, batches, first_batch, stall: Some(stall) }
    }

    /// Returns the exit code, the output, and the number of messages that the target received.
    fn wait(self) -> (Option<i32>, String, usize) {
        let output = self.child.wait_with_output().unwrap();
        drop(self.stall);
        let output_text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (
            output.status.code(),
            output_text,
            self.first_batch + self.batches.try_iter().sum::<usize>(),
        )
    }
}

#[test]
fn a_signal_finishes_the_prefetched_messages_and_leaves_the_rest() {
    let Some(mut brokers) = Brokers::start(&Options::default()) else { return };
    let mut migration = Interrupted::by(Signal::INT, &mut brokers);
    migration.stall = None;
    let (code, output_text, n_received) = migration.wait();
    assert!(code == Some(1) && output_text.contains("limited in /: interrupted"), "{output_text}");
    assert!(output_text.contains(&format!("{n_received} messages moved")), "{output_text}");
    let [n_left, n_next] = ["limited", "next"].map(|name| brokers.client.counts(1, name).0);
    assert!(n_left > 0);
    assert_eq!((n_received + n_left as usize, n_next), (Interrupted::N_MESSAGES, 1));
}

#[test]
fn a_signal_gives_the_prefetched_messages_back_when_the_target_hangs() {
    let Some(mut brokers) = Brokers::start(&Options::default()) else { return };
    let (code, output_text, _) = Interrupted::by(Signal::TERM, &mut brokers).wait();
    assert!(code == Some(1) && output_text.contains("were republished"), "{output_text}");
    assert_eq!(brokers.client.counts(1, "limited").0 as usize, Interrupted::N_MESSAGES);
}

#[test]
fn a_second_signal_ends_the_command_at_once() {
    let Some(mut brokers) = Brokers::start(&Options::default()) else { return };
    let migration = Interrupted::by(Signal::INT, &mut brokers);
    kill_process(Pid::from_child(&migration.child), Signal::INT).unwrap();
    assert_eq!(migration.wait().0, Some(130));
}

#[test]
fn a_kill_or_a_failure_counts_nothing_at_a_leveret_source() {
    let Some(mut brokers) = Brokers::with_small_target() else { return };
    brokers.source = brokers.old.uri();
    let mut migration = Interrupted::by(Signal::INT, &mut brokers);
    migration.child.kill().unwrap();
    migration.wait();
    let all = (Interrupted::N_MESSAGES as u32, 0);
    eventually("all are back", TIMEOUT, || {
        (brokers.client.counts(1, "limited") == all).then_some(())
    });

    brokers.fill("ordered", quorum("x-delivery-limit", 0), &[1_000_000, 1]);
    let (succeeded, output_text) = brokers.migrate();
    assert!(!succeeded && !output_text.contains("republished"), "{output_text}");
    assert_eq!(brokers.client.get(1, "ordered", true).unwrap().body.len(), 1_000_000);
}

#[test]
fn a_source_that_counts_a_kill_gets_a_small_window_and_a_warning() {
    let Some(mut brokers) = Brokers::start(&Options::default()) else { return };
    let mut migration = Interrupted::by(Signal::INT, &mut brokers);
    migration.stall = None;
    let (_, output_text, n_received) = migration.wait();
    assert!(n_received <= 50 && output_text.contains("up to 50 messages"), "{output_text}");
}

#[test]
fn a_login_page_in_place_of_the_old_broker_is_an_error() {
    let page = web_server(|_| (200, "<html>Sign in</html>".to_owned()));
    let mut command = Command::new(leveret());
    command.args([
        "migrate",
        "--from",
        &format!("http://{page}"),
        "--url",
        &format!("http://{page}"),
    ]);
    let output = command.output().unwrap();
    let output_text = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.code() == Some(1) && output_text.contains("management API"),
        "{output_text}"
    );
}
