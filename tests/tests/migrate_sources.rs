//! `leveret migrate` with large messages, queues that restrict their consumers, and targets that refuse.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

use std::process::Command;

use leveret_tests::codec::PropertiesWriter;
use leveret_tests::{
    Broker, Client, FieldTable, Folder, Management, Options, Outgoing, arguments, basic, leveret,
    queue, text, web_server,
};

struct Brokers {
    old: Broker,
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
        Some(Self { old, new, client, folder: Folder::new("migrate") })
    }

    /// A target that takes messages of up to 100 kB.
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

    /// Whether the command succeeded, and its output.
    fn migrate(&self) -> (bool, String) {
        let mut command = Command::new(leveret());
        command.args(["migrate", "--amqp", &self.old.uri(), "--from"]);
        command.arg(format!("http://guest:guest@{}", self.old.management()));
        command.arg("--data-dir").arg(self.new.data_dir()).current_dir(self.folder.path());
        let output = command.output().unwrap();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.success(), said)
    }

    #[track_caller]
    fn migrate_fails_with(&self, reason: &str) {
        let (succeeded, said) = self.migrate();
        assert!(!succeeded && said.contains(reason), "{said}");
    }

    /// Ready messages at the old and at the new broker.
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
    let (succeeded, said) = brokers.migrate();
    assert!(succeeded, "{said}");
    let mut client = Client::connect(&brokers.new);
    let moved = std::iter::from_fn(|| client.get(1, "large", true));
    assert_eq!(moved.map(|message| message.body.len()).collect::<Vec<_>>(), sizes);
    assert_eq!((brokers.counts("large"), brokers.redeliveries()), ([0, 0], 0));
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
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && said.contains("management API"), "{said}");
}
