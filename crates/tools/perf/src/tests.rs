//! End-to-end runs against an in-process null relay.

use std::sync::Arc;
use std::thread::JoinHandle;

use clap::Parser;

use super::relay::Relay;
use super::report::Summary;
use super::*;

#[derive(Parser)]
struct Cli {
    #[command(flatten)]
    args: PerfArgs,
}

struct TestRelay {
    uri: String,
    done: Arc<AtomicBool>,
    thread: Option<JoinHandle<Result<(), PerfError>>>,
}

impl TestRelay {
    fn start() -> Self {
        let relay = Relay::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let uri = format!("amqp://{}", relay.address().unwrap());
        let done = Arc::new(AtomicBool::new(false));
        let until = Arc::clone(&done);
        let thread = thread::spawn(move || relay.serve(move || until.load(Relaxed)));
        Self { uri, done, thread: Some(thread) }
    }

    fn run(&self, line: &str) -> Result<Summary, PerfError> {
        let line = format!("perf --uri {} --quiet {line}", self.uri);
        let args = Cli::try_parse_from(line.split_whitespace()).unwrap().args;
        session::run(RunPlan::new(&args)?, &AtomicBool::new(false), &mut io::sink())
    }

    /// Runs the options in `line` and asserts that every message arrives in order.
    fn run_lossless(&self, line: &str) -> Summary {
        let summary = self.run(line).unwrap();
        assert!(summary.sent > 0, "{summary}");
        assert_eq!(summary.received, summary.sent, "{summary}");
        assert_eq!(summary.out_of_order, 0, "{summary}");
        assert_eq!(summary.notes, Vec::<String>::new());
        summary
    }
}

impl Drop for TestRelay {
    fn drop(&mut self) {
        self.done.store(true, Relaxed);
        let ended = self.thread.take().unwrap().join();
        if !thread::panicking() {
            ended.unwrap().unwrap();
        }
    }
}

#[test]
fn every_message_is_received_at_any_size() {
    let relay = TestRelay::start();
    for size in ["0", "15", "16", "1000", "16k", "300k"] {
        let summary = relay.run_lossless(&format!("--size {size} --duration 300ms"));
        assert!(summary.sent_per_second > 0.0 && summary.received_per_second > 0.0, "{summary}");
        assert_eq!(summary.latency_us.is_some(), summary.size_bytes >= 16, "{summary}");
    }
}

#[test]
fn fixed_rate_is_met_and_times_every_message() {
    let relay = TestRelay::start();
    let summary = relay.run_lossless("--rate 2000 --size 32 --duration 300ms");
    let latency = summary.latency_us.unwrap();
    assert_eq!(latency.count, summary.received);
    assert!(latency.p50 <= latency.p99 && latency.p99 <= latency.max && latency.max > 0.0);
    assert_eq!(summary.send_lag_us.unwrap().count, summary.sent);
    assert!((500..=800).contains(&summary.sent), "{summary}");
}

#[test]
fn every_message_is_confirmed() {
    let relay = TestRelay::start();
    let summary = relay.run_lossless("--confirms 100 --duration 300ms");
    assert_eq!((summary.confirmed, summary.nacked), (summary.sent, 0));
    assert!(summary.confirm_latency_us.unwrap().count > 0);
    let summary = relay.run_lossless("--confirms 10 --rate 1000 --duration 300ms");
    assert_eq!(summary.confirmed, summary.sent);
    assert_eq!(summary.confirm_latency_us.unwrap().count, summary.sent);
}

#[test]
fn manual_acks_work_with_and_without_prefetch() {
    let relay = TestRelay::start();
    relay.run_lossless("--ack-every 100 --prefetch 1000 --duration 300ms");
    relay.run_lossless("--ack-every 1 --prefetch 0 --size 1k --duration 300ms");
}

#[test]
fn several_producers_consumers_and_queues() {
    let relay = TestRelay::start();
    let summary =
        relay.run_lossless("--producers 2 --consumers 2 --queues 5 --messages 5000 --size 100");
    assert_eq!(summary.sent, 10_000);
    let summary = relay.run_lossless("--producers 2 --consumers 3 --messages 5000");
    assert_eq!(summary.sent, 10_000);
}

#[test]
fn fanout_delivers_to_every_queue() {
    let relay = TestRelay::start();
    let summary = relay.run("--fanout 3 --messages 1000 --size 64").unwrap();
    assert_eq!((summary.sent, summary.received), (1_000, 3_000));
}

#[test]
fn an_exchange_with_keys_reaches_each_queue() {
    let relay = TestRelay::start();
    relay.run_lossless("--exchange-type direct --queues 3 --messages 3000");
}

#[test]
fn messages_are_counted_exactly() {
    let relay = TestRelay::start();
    let summary = relay.run_lossless("--messages 12345 --size 200");
    assert_eq!(summary.sent, 12_345);
    let summary = relay.run_lossless("--messages 10 --rate 100 --confirms 1");
    assert_eq!((summary.sent, summary.confirmed), (10, 10));
}

#[test]
fn runs_with_only_producers_or_only_consumers() {
    let relay = TestRelay::start();
    let summary = relay.run("--consumers 0 --messages 1000").unwrap();
    assert_eq!((summary.sent, summary.received), (1_000, 0));
    let summary = relay.run("--producers 0 --duration 100ms").unwrap();
    assert_eq!((summary.sent, summary.received), (0, 0));
}

#[test]
fn warm_up_is_not_measured() {
    let relay = TestRelay::start();
    let summary = relay.run_lossless("--rate 1000 --warmup 200ms --duration 200ms");
    let measured = summary.latency_us.unwrap().count;
    assert!((150..=250).contains(&measured) && summary.sent >= 350, "{summary}");
    assert!((0.19..0.4).contains(&summary.measured_seconds), "{summary}");
}

#[test]
fn idle_connections_are_held() {
    let relay = TestRelay::start();
    let summary = relay.run("--idle-connections 20 --duration 200ms").unwrap();
    assert_eq!((summary.idle_connections, summary.sent), (20, 0));
}

#[test]
fn only_queues_declared_by_the_run_are_deleted() {
    let relay = TestRelay::start();
    relay.run("--queue mine --messages 1 --keep").unwrap();
    let notes = relay.run("--queue mine --messages 1").unwrap().notes;
    assert!(notes[0].contains("queue mine already exists"), "{notes:?}");
    let notes = relay.run("--queue mine --messages 1").unwrap().notes;
    assert_eq!(notes.len(), 1, "a pre-existing queue must be kept");
    relay.run("--queue other --messages 1").unwrap();
    assert!(relay.run("--queue other --messages 1").unwrap().notes.is_empty());
}

#[test]
fn ctrl_c_stops_gracefully() {
    let relay = TestRelay::start();
    let line = format!("perf --uri {} --quiet --duration 1h", relay.uri);
    let args = Cli::try_parse_from(line.split_whitespace()).unwrap().args;
    let interrupt = AtomicBool::new(false);
    let summary = thread::scope(|scope| {
        scope.spawn(|| {
            thread::sleep(std::time::Duration::from_millis(300));
            interrupt.store(true, Relaxed);
        });
        session::run(RunPlan::new(&args).unwrap(), &interrupt, &mut io::sink()).unwrap()
    });
    assert!(summary.interrupted && summary.sent == summary.received, "{summary}");
}

#[test]
fn refused_connection_suggests_starting_a_broker() {
    let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let line = format!("perf --uri amqp://{free}");
    let args = Cli::try_parse_from(line.split_whitespace()).unwrap().args;
    let plan = RunPlan::new(&args).unwrap();
    let error = session::run(plan, &AtomicBool::new(false), &mut io::sink()).unwrap_err();
    assert!(error.to_string().contains("`leveret serve`"), "{error}");
}

#[test]
fn broker_error_includes_the_reply_text() {
    let relay = TestRelay::start();
    let error = relay.run("--exchange missing --messages 1").unwrap_err();
    assert!(error.to_string().contains("404 NOT_FOUND - no exchange 'missing'"), "{error}");
}

#[test]
fn json_has_the_documented_keys() {
    let relay = TestRelay::start();
    let json = serde_json::to_value(relay.run_lossless("--messages 10")).unwrap();
    let help = options::JSON_HELP;
    for key in json.as_object().unwrap().keys() {
        assert!(help.contains(key.as_str()), "{key} is not in the help");
    }
}

#[test]
fn throughput_is_the_rate_of_the_last_stage() {
    let relay = TestRelay::start();
    let summary = relay.run("--fanout 2 --messages 1000").unwrap();
    assert_eq!(summary.throughput, summary.received_per_second);
    let summary = relay.run("--consumers 0 --confirms 5 --messages 1000").unwrap();
    assert_eq!((summary.throughput * summary.measured_seconds).round(), 1_000.0);
}

#[test]
fn broker_cpu_needs_a_running_process() {
    let relay = TestRelay::start();
    let line = "--consumers 0 --messages 1000";
    assert_eq!(relay.run(line).unwrap().broker_cpu, None);
    let summary = relay.run(&format!("{line} --broker-pid {}", std::process::id())).unwrap();
    assert!(summary.broker_cpu.unwrap().context_switches > 0.0, "{summary}");
    let error = relay.run("--broker-pid 0").unwrap_err().to_string();
    assert!(error.starts_with("--broker-pid: cannot read the CPU time of process 0"), "{error}");
}
