//! The command line of `leveret perf`. Options are validated into a [`RunPlan`] before any socket
//! is opened.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use serde::Serialize;

use super::error::PerfError;
use super::stream::Endpoint;

/// Bodies smaller than this carry no stamp, so their latency is not measured.
pub(super) const STAMP_BYTES: usize = 16;
/// The maximum `--size`: the largest message that RabbitMQ allows.
const SIZE_MAX: usize = 512 * 1024 * 1024;
/// The maximum `--confirms`. That many confirms fit into any socket buffer, so a producer that is
/// writing cannot deadlock with a broker that is writing confirms.
const CONFIRMS_MAX: u32 = 65_535;
/// The maximum `--producers`, `--consumers` and `--queues`; each needs a thread or a name.
const COUNT_MAX: u32 = 10_000;
/// The default prefetch count with manual acks.
const PREFETCH_DEFAULT: u16 = 1_000;
/// The maximum bytes of the messages that are encoded in advance for `--topic-keys` and `--groups`.
const TOPIC_BYTES_MAX: u64 = 1024 * 1024 * 1024;
/// An upper bound on the bytes of a small message's frames without its body.
const ENVELOPE_BYTES: u64 = 512;
/// The unconfirmed messages of `--prefill`.
const PREFILL_CONFIRMS: u32 = 1_000;

/// The header that `--groups` sets.
pub(super) const GROUP_HEADER: &str = "group";

pub(super) const JSON_HELP: &str = "\
Print the summary as one JSON object on stdout (progress lines go to stderr)

Run settings and status: broker, address, protocol, pattern, producers, consumers, queues, size_bytes, rate_per_producer (null = \
unlimited), persistent, durable, properties, tls, prefill, confirms_in_flight, prefetch, ack_every (0 = automatic), \
idle_connections, interrupted, notes (warnings).

Message counts, including the warm-up: sent, received, confirmed, nacked, completed (round trips), out_of_order.

The headline rate of any load: throughput. It counts round trips per second with --pattern rpc, \
get or churn; otherwise received messages, or without consumers confirmed or sent ones.

With --broker-pid: broker_cpu, which is null or {user_us, system_us, context_switches} per unit \
of throughput, and the busy {cores}.

Measured period: measured_seconds, sent_per_second, received_per_second, \
confirmed_per_second, sent_bytes_per_second, received_bytes_per_second (bodies only), \
blocked_seconds, cpu_seconds (of this process); latency_us (due to received, or a round trip), confirm_latency_us \
(due to confirmed) and send_lag_us (due to sent: the load generator's own delay), each null \
or {count, mean, p50, p90, p99, p999, max}.";

const EXAMPLES: &str = "\
Examples:
  leveret perf                               one producer, queue and consumer, at full speed
  leveret perf --size 1k --ack-every 100     manual acks
  leveret perf --persistent --durable --confirms 1000
                                             confirmed persistent messages
  leveret perf --protocol amqp10             the first load over AMQP 1.0
  leveret perf --rate 5000 --size 64         latency at a fixed rate
  leveret perf --fanout 8                    route every message to eight queues
  leveret perf --pattern rpc -x 16 -y 4      16 RPC callers and 4 servers
  leveret perf --prefill 100000 -y 20 --prefetch 1 --ack-every 1
                                             20 workers drain a queue
  leveret perf --idle-connections 1000 --duration 1m
                                             the cost of idle connections
  leveret perf --null-relay 127.0.0.1:5999   serve the baseline for runs with
                                             --uri amqp://127.0.0.1:5999";

/// The behaviour of the clients.
#[derive(ValueEnum, Serialize, Debug, Clone, Copy, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub(super) enum Pattern {
    /// Producers publish and consumers receive, independently
    Pipeline,
    /// Each producer waits for a consumer's reply to each message, by direct reply-to
    Rpc,
    /// Each producer publishes a message, then fetches one with basic.get
    Get,
    /// Each producer connects, declares its queue, publishes one message and closes
    Churn,
}

/// The protocol of the producers and consumers.
#[derive(ValueEnum, Serialize, Debug, Clone, Copy, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub(super) enum Protocol {
    /// AMQP 0-9-1
    Amqp091,
    /// AMQP 1.0, with the addresses of RabbitMQ 4
    Amqp10,
}

/// Measure the throughput and latency of any AMQP 0-9-1 broker
///
/// Each producer and consumer has its own connection and thread, and batches many messages into one
/// system call, so that the broker is the bottleneck. Latency is measured from the time a message
/// was due to be sent, which avoids coordinated omission at a fixed --rate. Without --rate, one
/// message per write is timed.
///
/// Existing queues are used unchanged and kept. Queues that the run declares are deleted when it
/// ends.
#[derive(Args, Debug, Clone)]
#[command(after_help = EXAMPLES)]
pub struct PerfArgs {
    /// URI of the broker: amqp://user:password@host:port/vhost, or amqps:// for TLS
    #[arg(
        long,
        value_name = "URI",
        default_value = "amqp://guest:guest@127.0.0.1:5672/%2f",
        help_heading = "Broker"
    )]
    pub(super) uri: String,

    /// Protocol of the producers and consumers
    ///
    /// With amqp10, --prefetch is the link credit, and every outcome other than accepted counts as
    /// a nack. The queues are still declared over AMQP 0-9-1.
    #[arg(long, value_enum, default_value_t = Protocol::Amqp091, help_heading = "Broker")]
    pub(super) protocol: Protocol,

    /// PEM file with the certificate authorities to trust for an amqps:// URI
    #[arg(long, value_name = "FILE", help_heading = "Broker")]
    pub(super) tls_ca_cert_file: Option<PathBuf>,

    /// Accept any certificate from an amqps:// URI
    #[arg(long, help_heading = "Broker", conflicts_with = "tls_ca_cert_file")]
    pub(super) insecure: bool,

    /// Report the CPU time per message of this local process; repeat it to sum a cluster's nodes
    #[arg(long, value_name = "PID", help_heading = "Broker")]
    pub(super) broker_pid: Vec<u32>,

    /// Behaviour of the clients
    #[arg(long, value_enum, default_value_t = Pattern::Pipeline, help_heading = "Load")]
    pub(super) pattern: Pattern,

    /// Number of publishing connections [default: 1, or 0 with --idle-connections or --prefill]
    #[arg(long, short = 'x', value_name = "N", help_heading = "Load")]
    pub(super) producers: Option<u32>,

    /// Number of consuming connections [default: 1, or 0 with --idle-connections or --pattern get
    /// or churn]
    #[arg(long, short = 'y', value_name = "N", help_heading = "Load")]
    pub(super) consumers: Option<u32>,

    /// Message body size in bytes, or with a unit: 1k, 16KiB, 1M (1k = 1,024 bytes)
    ///
    /// Latency is measured only for bodies of at least 16 bytes.
    #[arg(long, short, value_name = "SIZE", default_value = "16", help_heading = "Load",
          value_parser = parse_size)]
    pub(super) size: usize,

    /// Messages per second per producer [default: unlimited]
    ///
    /// Above 10,000 per second, the messages of each 100 µs interval are sent together.
    #[arg(long, short, value_name = "N", value_parser = parse_rate, help_heading = "Load")]
    pub(super) rate: Option<f64>,

    /// Publish persistent messages (delivery mode 2); only --durable queues store them on disk
    #[arg(long, help_heading = "Load")]
    pub(super) persistent: bool,

    /// Give each message a content type, a message id and four headers
    #[arg(long, help_heading = "Load")]
    pub(super) properties: bool,

    /// Publish N messages before the consumers start; a run without producers ends when they are
    /// consumed
    #[arg(long, value_name = "N", default_value_t = 0, help_heading = "Load")]
    pub(super) prefill: u32,

    /// Use publisher confirms, with at most N unconfirmed messages per producer (0 = no confirms)
    #[arg(long, short, value_name = "N", default_value_t = 0, help_heading = "Load",
          value_parser = clap::value_parser!(u32).range(0..=i64::from(CONFIRMS_MAX)))]
    pub(super) confirms: u32,

    /// Maximum unacknowledged messages per consumer (0 = unlimited); requires --ack-every [default:
    /// the larger of 1000 and --ack-every]
    #[arg(long, short, value_name = "N", help_heading = "Load")]
    pub(super) prefetch: Option<u16>,

    /// Send one cumulative ack per N messages (0 = automatic acks)
    #[arg(long, short, value_name = "N", default_value_t = 0, help_heading = "Load")]
    pub(super) ack_every: u32,

    /// Number of queues; producers and consumers are distributed over them
    #[arg(long, value_name = "N", default_value_t = 1, help_heading = "Queues",
          value_parser = clap::value_parser!(u32).range(1..=i64::from(COUNT_MAX)))]
    pub(super) queues: u32,

    /// Queue name, or the name prefix if there are several queues [default: perf-PID]
    #[arg(long, short = 'u', value_name = "NAME", help_heading = "Queues")]
    pub(super) queue: Option<String>,

    /// Declare the queues and the exchange as durable
    #[arg(long, help_heading = "Queues")]
    pub(super) durable: bool,

    /// Queue arguments, such as 'x-max-priority=5,x-queue-type=quorum'; a value is an integer,
    /// true, false or a string [default: none]
    #[arg(long, value_name = "ARGS", help_heading = "Queues")]
    pub(super) queue_args: Option<String>,

    /// Publish to a fanout exchange bound to N queues (short for --exchange-type fanout --queues N)
    #[arg(long, value_name = "N", help_heading = "Queues",
          conflicts_with_all = ["queues", "exchange_type"],
          value_parser = clap::value_parser!(u32).range(1..=i64::from(COUNT_MAX)))]
    pub(super) fanout: Option<u32>,

    /// Exchange to publish to [default: the default exchange, or the queue name with
    /// --exchange-type]
    ///
    /// The exchange must exist unless --exchange-type is given. Every queue is bound to it.
    #[arg(long, short, value_name = "NAME", help_heading = "Queues")]
    pub(super) exchange: Option<String>,

    /// Declare the exchange with this type: direct, fanout, topic, headers or a plugin type
    /// [default: do not declare it]
    #[arg(long, value_name = "TYPE", help_heading = "Queues")]
    pub(super) exchange_type: Option<String>,

    /// Routing key for messages and bindings [default: each queue's name]
    #[arg(long, value_name = "KEY", help_heading = "Queues")]
    pub(super) routing_key: Option<String>,

    /// Publish to a topic exchange, cycling through N routing keys per queue
    ///
    /// The keys are QUEUE.GROUP.NUMBER, and each queue is bound with QUEUE.*.#.
    #[arg(long, value_name = "N", help_heading = "Queues",
          conflicts_with_all = ["fanout", "exchange_type", "routing_key"],
          value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) topic_keys: Option<u32>,

    /// Cycle through N values of the header `group`, and declare the queues with message groups
    ///
    /// The queue argument is x-message-group-header=group. Messages of different groups overtake
    /// each other, so the order is not checked.
    #[arg(long, value_name = "N", help_heading = "Queues",
          value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) groups: Option<u32>,

    /// Send the headers of --groups to queues without message groups, as a baseline
    #[arg(long, help_heading = "Queues", requires = "groups")]
    pub(super) ungrouped: bool,

    /// Keep the declared queues and exchange after the run
    #[arg(long, help_heading = "Queues")]
    pub(super) keep: bool,

    /// Measurement time with a unit: 500ms, 10s, 2m, 1h [default: 10s, or unlimited with
    /// --messages]
    #[arg(long, short, value_name = "TIME", value_parser = parse_duration, help_heading = "Run")]
    pub(super) duration: Option<Duration>,

    /// Time to run before the measurement starts, with a unit: 500ms, 10s, 2m, 1h
    #[arg(long, value_name = "TIME", default_value = "0s", help_heading = "Run",
          value_parser = parse_duration)]
    pub(super) warmup: Duration,

    /// Stop after N messages per producer, or per consumer if there are no producers [default:
    /// unlimited]
    #[arg(long, short, value_name = "N", help_heading = "Run",
          value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) messages: Option<u64>,

    /// Also hold N idle connections that only send heartbeats
    #[arg(long, value_name = "N", default_value_t = 0, help_heading = "Run")]
    pub(super) idle_connections: u32,

    #[arg(long, help_heading = "Output", long_help = JSON_HELP,
          help = "Print the summary as one JSON object on stdout")]
    pub(super) json: bool,

    /// Suppress the progress line that is printed every second
    #[arg(long, help_heading = "Output")]
    pub(super) quiet: bool,

    /// Run an AMQP relay without queues at IP:PORT, as an upper bound for any broker
    ///
    /// The relay forwards each published message directly to a consumer of its queue. It drops
    /// messages for queues without a consumer and ignores acks. Measure it from another process
    /// with --uri. It runs for --duration, or until it is killed.
    #[arg(long, value_name = "ADDR", help_heading = "Baselines")]
    pub(super) null_relay: Option<SocketAddr>,

    /// Measure the disk instead of a broker, by appending to a file in DIR with fdatasync
    ///
    /// Each append holds --confirms messages (1000 by default) of --size bytes. The result is an
    /// upper bound for a broker that fsyncs before it confirms. --rate limits the messages per
    /// second; a disk that idles between appends takes longer for each.
    #[arg(long, value_name = "DIR", help_heading = "Baselines")]
    pub(super) raw_log: Option<PathBuf>,
}

/// The validated options of a run, with defaults applied.
#[derive(Debug, Clone)]
pub(super) struct RunPlan {
    pub(super) endpoint: Endpoint,
    pub(super) protocol: Protocol,
    pub(super) broker_pids: Vec<u32>,
    pub(super) pattern: Pattern,
    pub(super) producers: u32,
    pub(super) consumers: u32,
    pub(super) size: usize,
    /// Messages per second per producer; `None` means unlimited.
    pub(super) rate: Option<f64>,
    pub(super) persistent: bool,
    pub(super) properties: bool,
    /// Messages that are published before the run starts.
    pub(super) prefill: u32,
    /// Maximum unconfirmed messages per producer; 0 disables confirms.
    pub(super) confirms: u32,
    pub(super) prefetch: u16,
    /// Deliveries per ack; 0 means automatic acks.
    pub(super) ack_every: u32,
    pub(super) queues: Vec<String>,
    pub(super) durable: bool,
    pub(super) queue_args: Vec<(String, ArgValue)>,
    /// Empty for the default exchange.
    pub(super) exchange: String,
    /// `None` if the exchange is not declared.
    pub(super) exchange_type: Option<String>,
    pub(super) routing_key: Option<String>,
    /// Distinct routing keys per queue.
    pub(super) topic_keys: Option<u32>,
    /// Distinct values of [`GROUP_HEADER`].
    pub(super) groups: Option<u32>,
    pub(super) keep: bool,
    /// `None` if the run ends only after `messages`.
    pub(super) duration: Option<Duration>,
    pub(super) warmup: Duration,
    pub(super) messages: Option<u64>,
    pub(super) idle_connections: u32,
    pub(super) json: bool,
    pub(super) quiet: bool,
}

/// The value of one queue argument.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ArgValue {
    Bool(bool),
    Int(i64),
    Text(String),
}

impl RunPlan {
    /// Validates the options and applies the defaults.
    pub(super) fn new(args: &PerfArgs) -> Result<Self, PerfError> {
        let busy = args.idle_connections == 0 || args.pattern != Pattern::Pipeline;
        let consumes = matches!(args.pattern, Pattern::Pipeline | Pattern::Rpc);
        let producers = args.producers.unwrap_or_else(|| u32::from(busy && args.prefill == 0));
        let consumers = args.consumers.unwrap_or_else(|| u32::from(busy && consumes));
        check_client_counts(producers, consumers, args.idle_connections)?;
        let prefetch = prefetch(args)?;
        let name = args.queue.clone().unwrap_or_else(|| format!("perf-{}", std::process::id()));
        let queues = queue_names(&name, args.fanout.unwrap_or(args.queues));
        let exchange_type = match (args.fanout, args.topic_keys) {
            (Some(_), _) => Some("fanout".to_owned()),
            (_, Some(_)) => Some("topic".to_owned()),
            (None, None) => args.exchange_type.clone(),
        };
        let exchange = match (&args.exchange, &exchange_type) {
            (Some(exchange), _) => exchange.clone(),
            (None, Some(_)) => name,
            (None, None) => String::new(),
        };
        check_short_string("--exchange", &exchange)?;
        if let Some(key) = &args.routing_key {
            check_short_string("--routing-key", key)?;
        }
        for queue in &queues {
            check_short_string("--queue", queue)?;
        }
        if args.duration == Some(Duration::ZERO) {
            return Err(PerfError::Options("--duration must be above 0".to_owned()));
        }
        let duration = match (args.duration, args.messages) {
            (None, None) => Some(Duration::from_secs(10)),
            (given, _) => given,
        };
        let ca_file = args.tls_ca_cert_file.as_deref();
        let plan = Self {
            endpoint: Endpoint::new(args.uri.parse()?, ca_file, args.insecure)?,
            protocol: args.protocol,
            broker_pids: args.broker_pid.clone(),
            pattern: args.pattern,
            producers,
            consumers,
            size: args.size,
            rate: args.rate,
            persistent: args.persistent,
            properties: args.properties,
            prefill: args.prefill,
            confirms: args.confirms,
            prefetch,
            ack_every: args.ack_every,
            queues,
            durable: args.durable,
            queue_args: queue_args(args)?,
            exchange,
            exchange_type,
            routing_key: args.routing_key.clone(),
            topic_keys: args.topic_keys,
            groups: args.groups,
            keep: args.keep,
            duration,
            warmup: args.warmup,
            messages: args.messages,
            idle_connections: args.idle_connections,
            json: args.json,
            quiet: args.quiet,
        };
        plan.check_protocol()?;
        plan.check_pattern()?;
        plan.check_topic_keys()?;
        plan.check_groups()?;
        Ok(plan)
    }

    /// Rejects the options that the AMQP 1.0 clients cannot honour.
    fn check_protocol(&self) -> Result<(), PerfError> {
        let options = [
            (self.pattern != Pattern::Pipeline, "this --pattern"),
            (self.rate.is_some(), "--rate"),
            (self.topic_keys.is_some(), "--topic-keys"),
            (self.groups.is_some(), "--groups"),
            (self.idle_connections > 0, "--idle-connections"),
        ];
        match options.into_iter().find(|(is_set, _)| *is_set) {
            Some((_, option)) if self.protocol == Protocol::Amqp10 => {
                Err(PerfError::Options(format!("{option} needs --protocol amqp091")))
            }
            _ => Ok(()),
        }
    }

    /// Rejects the options that a round-trip pattern cannot honour.
    fn check_pattern(&self) -> Result<(), PerfError> {
        let problem = match self.pattern {
            Pattern::Pipeline => return Ok(()),
            _ if self.confirms > 0 || self.rate.is_some() || self.prefill > 0 => {
                "--confirms, --rate and --prefill need --pattern pipeline"
            }
            _ if self.producers == 0 => "this --pattern needs at least one producer",
            Pattern::Churn => return Ok(()),
            _ if self.ack_every > 1 => "--pattern rpc and get allow --ack-every 0 or 1",
            _ if self.deliveries_per_message() > 1 => {
                "--pattern rpc and get need each message to reach one queue"
            }
            Pattern::Rpc if self.consumers == 0 => "--pattern rpc needs a consumer that replies",
            Pattern::Get if self.consumers > 0 => "--pattern get cannot be used with consumers",
            Pattern::Rpc | Pattern::Get => return Ok(()),
        };
        Err(PerfError::Options(problem.to_owned()))
    }

    fn check_topic_keys(&self) -> Result<(), PerfError> {
        let Some(keys) = self.topic_keys else { return Ok(()) };
        let rounds = u64::from(self.producers).max(self.queues.len() as u64);
        let bytes = (u64::from(keys) * rounds).saturating_mul(self.size as u64 + ENVELOPE_BYTES);
        if bytes > TOPIC_BYTES_MAX {
            let text = "--topic-keys is too large: one message per key must fit into 1 GiB";
            return Err(PerfError::Options(text.to_owned()));
        }
        let check = |queue: &String| check_short_string("a topic key", &topic_key(queue, 0, keys));
        self.queues.iter().try_for_each(check)
    }

    fn check_groups(&self) -> Result<(), PerfError> {
        let Some(groups) = self.groups else { return Ok(()) };
        let rounds = u64::from(self.producers).max(self.queues.len() as u64);
        let bytes = [groups.into(), self.topic_keys.unwrap_or(1).into(), rounds]
            .into_iter()
            .fold(self.size as u64 + ENVELOPE_BYTES, u64::saturating_mul);
        let problem = if self.pattern != Pattern::Pipeline {
            "--groups needs --pattern pipeline"
        } else if self.ack_every > 1 {
            "--groups allows --ack-every 0 or 1: a group waits for each ack"
        } else if bytes > TOPIC_BYTES_MAX {
            "--groups is too large: one message per group and routing key must fit into 1 GiB"
        } else {
            return Ok(());
        };
        Err(PerfError::Options(problem.to_owned()))
    }

    /// Returns the plan that publishes the messages of `--prefill`.
    pub(super) fn prefilling(&self) -> Self {
        Self {
            broker_pids: Vec::new(),
            producers: 1,
            consumers: 0,
            rate: None,
            prefill: 0,
            confirms: PREFILL_CONFIRMS,
            duration: None,
            warmup: Duration::ZERO,
            messages: Some(self.prefill.into()),
            idle_connections: 0,
            quiet: true,
            ..self.clone()
        }
    }

    /// Returns whether the run only consumes the messages of `--prefill`.
    pub(super) fn is_drain(&self) -> bool {
        self.prefill > 0 && self.producers == 0
    }

    /// Returns whether bodies are large enough for a stamp, so that latency is measured.
    pub(super) fn is_stamped(&self) -> bool {
        self.size >= STAMP_BYTES
    }

    /// Returns the number of queues that one published message reaches.
    pub(super) fn deliveries_per_message(&self) -> u64 {
        let reaches_all = self.exchange_type.as_deref() == Some("fanout")
            || (!self.exchange.is_empty() && self.routing_key.is_some());
        if reaches_all { self.queues.len() as u64 } else { 1 }
    }

    /// Returns the binding key for a queue.
    pub(super) fn binding_key_for(&self, queue: &str) -> String {
        match self.topic_keys {
            Some(_) => format!("{queue}.*.#"),
            None => self.routing_key.as_deref().unwrap_or(queue).to_owned(),
        }
    }

    /// Returns the routing keys that a producer cycles through.
    pub(super) fn producer_routing_keys(&self, index: usize) -> Vec<String> {
        if let Some(key) = &self.routing_key {
            return vec![key.clone()];
        }
        let queues = self.producer_queues(index);
        let Some(keys) = self.topic_keys else { return queues };
        (0..keys).flat_map(|i| queues.iter().map(move |queue| topic_key(queue, i, keys))).collect()
    }

    /// Returns the queues that a producer publishes to in turn.
    pub(super) fn producer_queues(&self, index: usize) -> Vec<String> {
        assigned_to(&self.queues, index, self.producers as usize)
    }

    /// Returns the queues that a consumer connection consumes from.
    pub(super) fn consumer_queues(&self, index: usize) -> Vec<String> {
        assigned_to(&self.queues, index, self.consumers as usize)
    }
}

/// Returns the items assigned to client `index` of `n_clients`: a single item if there are at least
/// as many clients as items, otherwise a round-robin share.
fn assigned_to(all: &[String], index: usize, n_clients: usize) -> Vec<String> {
    if n_clients >= all.len() {
        return vec![all[index % all.len()].clone()];
    }
    all.iter().skip(index).step_by(n_clients).cloned().collect()
}

/// Returns routing key `i` of the `n` keys of a queue. All have the same length.
fn topic_key(queue: &str, i: u32, n: u32) -> String {
    let width = (n - 1).to_string().len();
    format!("{queue}.{:x}.{i:0width$}", i % 16)
}

fn check_client_counts(producers: u32, consumers: u32, idle: u32) -> Result<(), PerfError> {
    if producers == 0 && consumers == 0 && idle == 0 {
        return Err(PerfError::Options(
            "nothing to do: no producers, consumers or idle connections".into(),
        ));
    }
    if producers > COUNT_MAX || consumers > COUNT_MAX {
        return Err(PerfError::Options(format!(
            "at most {COUNT_MAX} producers and consumers: each has its own thread"
        )));
    }
    Ok(())
}

fn prefetch(args: &PerfArgs) -> Result<u16, PerfError> {
    let prefetch = match args.prefetch {
        Some(n) => n,
        None if args.ack_every == 0 => 0,
        None => PREFETCH_DEFAULT.max(u16::try_from(args.ack_every).unwrap_or(u16::MAX)),
    };
    if prefetch != 0 && args.ack_every == 0 {
        let text = "--prefetch counts unacknowledged messages, so it needs --ack-every as well";
        return Err(PerfError::Options(text.to_owned()));
    }
    if prefetch != 0 && args.ack_every > u32::from(prefetch) {
        return Err(PerfError::Options(format!(
            "--ack-every {} is above --prefetch {prefetch}: the broker would wait for acks that \
             never come",
            args.ack_every
        )));
    }
    Ok(prefetch)
}

/// Returns `name` for one queue, and `name-00`, `name-01`, ... for several. Names of equal length
/// give the deliveries of all queues the same frame layout.
fn queue_names(name: &str, n: u32) -> Vec<String> {
    if n == 1 {
        return vec![name.to_owned()];
    }
    let width = (n - 1).to_string().len();
    (0..n).map(|i| format!("{name}-{i:0width$}")).collect()
}

// spec: 4.2.5.3 strings
fn check_short_string(option: &str, text: &str) -> Result<(), PerfError> {
    if text.len() > 255 {
        return Err(PerfError::Options(format!("{option} is longer than 255 bytes")));
    }
    Ok(())
}

/// Parses `10s`, `500ms`, `2m`, `1h`, `1.5s`.
pub(super) fn parse_duration(text: &str) -> Result<Duration, String> {
    let digits = text.find(|c: char| c.is_ascii_alphabetic()).unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let seconds = match unit {
        "ms" => 0.001,
        "s" => 1.0,
        "m" | "min" => 60.0,
        "h" => 3600.0,
        _ => return Err("expected a number and a unit: 500ms, 10s, 2m or 1h".into()),
    };
    let number: f64 = number.trim().parse().map_err(|_| format!("'{number}' is not a number"))?;
    Duration::try_from_secs_f64(number * seconds).map_err(|error| error.to_string())
}

/// Parses `16`, `1k`, `16KiB`, `1M`.
fn parse_size(text: &str) -> Result<usize, String> {
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let factor = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" | "kb" | "kib" => 1024,
        "m" | "mb" | "mib" => 1024 * 1024,
        _ => return Err("expected bytes, or a number with k or M: 16, 1k, 16KiB, 1M".into()),
    };
    let number: usize =
        number.parse().map_err(|_| format!("'{text}' does not start with a number"))?;
    match number.checked_mul(factor) {
        Some(size) if size <= SIZE_MAX => Ok(size),
        _ => Err("the maximum size is 512 MiB".into()),
    }
}

fn parse_rate(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(rate) if rate > 0.0 && rate <= 1e9 => Ok(rate),
        _ => Err("expected a number of messages per second above 0".into()),
    }
}

fn queue_args(args: &PerfArgs) -> Result<Vec<(String, ArgValue)>, PerfError> {
    let mut all = args.queue_args.as_deref().map_or(Ok(Vec::new()), parse_queue_args)?;
    if args.groups.is_some() && !args.ungrouped {
        all.push(("x-message-group-header".to_owned(), ArgValue::Text(GROUP_HEADER.to_owned())));
    }
    Ok(all)
}

/// Parses `key=value,key=value`; a value is an integer, `true` or `false`, else a string.
fn parse_queue_args(text: &str) -> Result<Vec<(String, ArgValue)>, PerfError> {
    let pairs = text.split(',').map(str::trim).filter(|pair| !pair.is_empty());
    pairs
        .map(|pair| {
            let Some((key, value)) = pair.split_once('=') else {
                return Err(PerfError::Options(format!("--queue-args: '{pair}' is not key=value")));
            };
            check_short_string("--queue-args", key)?;
            let value = match value {
                "true" => ArgValue::Bool(true),
                "false" => ArgValue::Bool(false),
                _ => value.parse().map_or_else(|_| ArgValue::Text(value.to_owned()), ArgValue::Int),
            };
            Ok((key.to_owned(), value))
        })
        .collect()
}

#[cfg(test)]
mod tests;
