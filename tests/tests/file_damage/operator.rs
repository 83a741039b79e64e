//! An operator who runs exactly the commands that the broker's output names.

use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use leveret_tests::{Broker, Client, FieldTable, Options, Outgoing, TIMEOUT, eventually, leveret};

use super::messages::{RESCUED, UNREPLICATED, persistent};

/// The most starts that one damaged file may take.
const STARTS_MAX: usize = 3;

pub(super) struct Operator {
    pub(super) data: PathBuf,
    options: Options,
    /// The environment that makes a sector unreadable.
    disk: Vec<(&'static str, OsString)>,
    /// The output of the commands so far.
    transcript: String,
}

impl Operator {
    pub(super) fn new(data: PathBuf, options: Options) -> Self {
        Self { data, options, disk: Vec::new(), transcript: String::new() }
    }

    pub(super) fn use_disk(&mut self, environment: Vec<(&'static str, OsString)>) {
        self.disk = environment;
    }

    /// Deletes the originals and exports of a repair.
    pub(super) fn forget_case(&mut self) {
        self.disk.clear();
        self.transcript.clear();
        for leftover in ["meta.damaged-1", "messages/db.damaged", "set-aside"] {
            let _ = fs::remove_dir_all(self.data.join(leftover));
        }
    }

    /// Starts the broker, and follows the advice of each refusal.
    pub(super) fn start(&mut self) -> Broker {
        let mut options = Options { data_dir: Some(self.data.clone()), ..self.options.clone() };
        options.environment.extend(self.disk.clone());
        for _ in 0..STARTS_MAX {
            let mut broker = Broker::begin(&options);
            let is_ready = eventually("a start or a refusal", TIMEOUT, || {
                let log = broker.log();
                let is_ready = log.contains(" is ready") || log.contains("startup complete");
                (is_ready || !broker.is_alive()).then_some(is_ready)
            });
            if is_ready {
                return broker;
            }
            let (_, log) = broker.wait();
            assert!(!log.contains("panicked at"), "{log}");
            self.follow(log.lines().last().unwrap_or_default());
        }
        panic!("the advice leads in a circle:\n{}", self.transcript);
    }

    pub(super) fn check_and_follow_advice(&mut self) {
        if let Err(output) = self.run(&["check"]) {
            self.follow(output.lines().last().unwrap_or_default());
        }
    }

    /// Runs the first command that an error names.
    fn follow(&mut self, error: &str) {
        let commands = named_commands(error);
        let Some(command) = commands.first() else { panic!("the error names no command: {error}") };
        let output = self.run(command).unwrap_or_else(|output| panic!("{error}\n{output}"));
        assert!(!named_commands(&output).contains(command), "{command:?} advises itself: {output}");
        eprintln!("{error}\n{output}");
        self.transcript += &output;
    }

    /// Runs the commands that a repair and the log name for the running broker.
    pub(super) fn finish_recovery(&self, broker: &Broker) {
        let node = self.options.node_name.clone().unwrap_or_default();
        for command in named_commands(&self.transcript) {
            if command.contains(&"promote_queue") {
                for queue in UNREPLICATED.map(|(queue, ..)| queue).into_iter().chain([RESCUED]) {
                    self.run_with(&command, &[("QUEUE", queue), ("NODE", &node)]);
                }
            }
        }
        wait_for_group_commit(broker);
        for line in broker.log().lines().filter(|line| line.contains("publish_file")) {
            let file = line.split_once(" file=").unwrap().1.split(' ').next().unwrap();
            self.run_with(&named_commands(line)[0], &[("QUEUE", RESCUED), ("FILE", file)]);
        }
    }

    pub(super) fn was_told_to_run(&self, command: &[&str]) -> bool {
        named_commands(&self.transcript).iter().any(|named| named == command)
    }

    /// Returns whether a repair has said that data is lost.
    pub(super) fn has_reported_losses(&self) -> bool {
        let counts = self.transcript.lines().filter_map(|line| line.strip_prefix("corrupt "));
        counts.map(str::trim).any(|count| count != "0")
    }

    /// Makes RocksDB write tables and blob files, as it does for a backup.
    pub(super) fn flush_memtables(&self) {
        let backup = self.data.with_file_name("backup");
        self.run(&["backup", "--to", backup.to_str().unwrap()]).unwrap();
        fs::remove_dir_all(backup).unwrap();
    }

    fn run_with(&self, command: &[&str], values: &[(&str, &str)]) {
        let value_of = |word: &str| values.iter().find(|(name, _)| *name == word);
        let words = command.iter().map(|word| value_of(word).map_or(*word, |(_, value)| *value));
        self.run(&words.collect::<Vec<_>>()).unwrap();
    }

    /// Runs `leveret` on the data directory, and returns its output.
    fn run(&self, arguments: &[&str]) -> Result<String, String> {
        let mut command = Command::new(leveret());
        command.args(arguments).env("LEVERET_DATA_DIR", &self.data).envs(self.disk.clone());
        let done = command.output().unwrap();
        let output = String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned();
        if done.status.success() { Ok(output) } else { Err(output) }
    }
}

/// Messages are set aside before the first group commit is written.
fn wait_for_group_commit(broker: &Broker) {
    let mut client = Client::connect(broker);
    client.confirms(1);
    client.declare_durable(1, RESCUED, FieldTable::default());
    client.publish_confirmed(1, &Outgoing::new("", RESCUED, "").with(&persistent()));
    client.close();
}

/// Returns the arguments of each `leveret` command that `text` has in backquotes.
fn named_commands(text: &str) -> Vec<Vec<&str>> {
    let quoted = text.split('`').skip(1).step_by(2);
    let commands = quoted.filter_map(|quoted| quoted.strip_prefix("leveret "));
    commands.map(|command| command.split_whitespace().collect()).collect()
}
