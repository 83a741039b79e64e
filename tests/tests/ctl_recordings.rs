//! Compares `leveret ctl` with the recordings of RabbitMQ's CLI tools in `tests/ctl`, whose README
//! describes the files.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use fancy_regex::Regex;
use leveret_tests::{
    Broker, Client, Deadline, Folder, Login, Options, Outgoing, TIMEOUT, eventually, leveret,
};
use serde_json::Value;

const NODE: &str = "recorded@localhost";

/// Replaces the real port in both outputs. Unlike a placeholder, it leaves JSON valid.
const AMQP_PORT: &str = "5672";

/// The recorded forms of a command, with the flags that select them.
const FORMATS: [(&str, &[&str]); 3] =
    [("table", &[]), ("quiet", &["-q"]), ("json", &["--formatter", "json"])];

#[test]
fn output_and_exit_codes_are_those_of_rabbitmq() {
    let folder = Folder::new("recordings");
    let options = Options { node_name: Some(NODE.to_owned()), ..Options::default() };
    let Some(broker) = folder.broker(options) else { return };
    fs::copy(path("definitions.json"), folder.path().join("definitions.json")).unwrap();
    fs::write(folder.path().join("pid"), "1").unwrap();
    let replay = Replay { folder: &folder, broker: &broker, varying: Varying::read() };
    let (mut allowed, mut clients) = (Allowed::read(), Vec::new());
    let (mut faults, mut is_settling) = (Vec::new(), false);
    let steps = read_steps();
    for step in &steps {
        match step {
            Step::ClientOpens => clients.push(connect(&broker)),
            Step::Settle => is_settling = true,
            Step::Run(run) => {
                let mut unlisted = || allowed.filter(&run.name(), replay.differences(run));
                let mut found = unlisted();
                if std::mem::take(&mut is_settling) && !found.is_empty() {
                    let deadline = Deadline::after(TIMEOUT);
                    while !found.is_empty() && !deadline.is_over() {
                        found = unlisted();
                    }
                }
                faults.extend(found);
            }
        }
    }
    for (verb, format) in unrecorded(&steps) {
        let name = format!("{verb} ({format})");
        faults.extend(allowed.filter(&name, vec!["not recorded".to_owned()]));
    }
    faults.extend(allowed.unused());
    assert!(faults.is_empty(), "{} differences:\n{}", faults.len(), faults.join("\n"));
    let (status, log) = broker.wait();
    assert!(status.success(), "the recorded `stop` ends the broker: {log}");
}

/// Returns each verb that both programs have, with each format in which it has no recording.
fn unrecorded(steps: &[Step]) -> Vec<(String, &'static str)> {
    let recorded = steps.iter().filter_map(|step| match step {
        Step::Run(run) => Some((run.command.split(' ').next().unwrap(), FORMATS[run.format].0)),
        Step::ClientOpens | Step::Settle => None,
    });
    let recorded: BTreeSet<_> = recorded.collect();
    let mut missing = Vec::new();
    for verb in fs::read_to_string(path("verbs.txt")).unwrap().lines() {
        let formats = FORMATS.iter().map(|(format, _)| *format);
        let formats: Vec<_> = formats.filter(|it| !recorded.contains(&(verb, *it))).collect();
        let help = || Command::new(leveret()).args(["ctl", verb, "--help"]).output().unwrap();
        if !formats.is_empty() && help().status.success() {
            missing.extend(formats.into_iter().map(|format| (verb.to_owned(), format)));
        }
    }
    missing
}

fn path(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("ctl").join(file)
}

enum Step {
    ClientOpens,
    Settle,
    Run(Run),
}

/// One recorded run of a command.
struct Run {
    /// The command line without the name of the tool.
    command: String,
    /// An index into [`FORMATS`].
    format: usize,
    code: i32,
    output: String,
}

impl Run {
    fn name(&self) -> String {
        format!("{} ({})", self.command, FORMATS[self.format].0)
    }

    /// Returns the number of lines before the rows of a listing, whose order is not defined.
    fn n_ordered_lines(&self) -> usize {
        if self.command.ends_with(" -s") { 0 } else { [2, 1, 0][self.format] }
    }
}

fn read_steps() -> Vec<Step> {
    let (mut steps, mut command) = (Vec::new(), None);
    let mut is_recorded = true;
    for line in fs::read_to_string(path("commands.txt")).unwrap().lines() {
        if let Some(text) = line.strip_prefix("  |") {
            let Some(Step::Run(run)) = steps.last_mut() else { panic!("stray output: {line}") };
            run.output.extend([&text.replace("{amqp}", AMQP_PORT), "\n"]);
        } else if let Some((format, code)) =
            line.strip_prefix("  ").and_then(|it| it.split_once(": exit "))
        {
            steps.push(Step::Run(Run {
                command: command.clone().unwrap(),
                format: FORMATS.iter().position(|(name, _)| *name == format).unwrap(),
                code: code.parse().unwrap(),
                output: String::new(),
            }));
            is_recorded = true;
        } else if line == "client opens" {
            steps.push(Step::ClientOpens);
        } else if line == "settle" {
            steps.push(Step::Settle);
        } else if !line.is_empty() && !line.starts_with('#') {
            assert!(is_recorded, "{command:?} has no recording");
            let (_tool, rest) = line.trim_start_matches("once ").split_once(' ').unwrap();
            (command, is_recorded) = (Some(rest.to_owned()), false);
        }
    }
    assert!(is_recorded, "{command:?} has no recording");
    steps
}

/// Publishes two messages to `jobs` and holds one of them unacknowledged.
fn connect(broker: &Broker) -> Client {
    let mut client = Client::login(broker.amqp(), &Login { vhost: "shop", ..Login::default() });
    client.open(1);
    client.confirms(1);
    client.prefetch(1, 1);
    for _ in 0..2 {
        client.publish_confirmed(1, &Outgoing::new("", "jobs", "body"));
    }
    client.consume(1, "jobs", "worker", false);
    client.next_message(1);
    client
}

struct Replay<'a> {
    folder: &'a Folder,
    broker: &'a Broker,
    varying: Varying,
}

impl Replay<'_> {
    fn ctl<S: AsRef<std::ffi::OsStr>>(&self, arguments: impl IntoIterator<Item = S>) -> Output {
        let mut command = Command::new(leveret());
        // The Erlang cookie of an installed RabbitMQ would make ctl look for other nodes.
        command.envs(["HOME", "LEVERET_CONTAINER_VOLUME"].map(|name| (name, "/nonexistent")));
        command.args(["ctl", "--data-dir"]).arg(self.folder.data()).args(arguments);
        command.stdin(Stdio::null()).output().unwrap()
    }

    /// Runs a command, and returns its exit code and its output with placeholders.
    fn run(&self, run: &Run) -> (i32, String) {
        let mut values = vec![
            ("{node}", NODE.to_owned()),
            ("{directory}", self.folder.path().display().to_string()),
        ];
        if run.command.contains("{connection}") {
            let pid = eventually("a single connection", TIMEOUT, || {
                let pids =
                    String::from_utf8(self.ctl(["list_connections", "-s", "pid"]).stdout).unwrap();
                (pids.lines().count() == 1).then(|| pids.trim().to_owned())
            });
            values.insert(0, ("{connection}", pid));
        }
        let port = self.broker.amqp().port().to_string();
        let command =
            run.command.replace("{n}", &(run.format + 1).to_string()).replace("{amqp}", &port);
        let command = values.iter().fold(command, |text, (name, value)| text.replace(name, value));
        let flags = FORMATS[run.format].1.iter().map(|flag| (*flag).to_owned());
        let output = self.ctl(flags.chain(shlex::split(&command).unwrap()));
        let text = String::from_utf8(output.stdout).unwrap();
        let text = values.iter().fold(text, |text, (name, value)| text.replace(value, name));
        (output.status.code().unwrap(), text.replace(&port, AMQP_PORT))
    }

    fn differences(&self, run: &Run) -> Vec<String> {
        let (code, output) = self.run(run);
        let mut found = Vec::new();
        if code != run.code {
            found.push(format!("exit {code} instead of {}", run.code));
        }
        let (expected, actual) = comparable_lines(&run.output, &output);
        let name = run.name();
        let [expected, actual] = [expected, actual].map(|lines| self.varying.mask(&name, lines));
        let (missing, extra) = (without(&expected, &actual), without(&actual, &expected));
        let is_json = parse(&run.output).is_some();
        let n_ordered = if is_json { 0 } else { run.n_ordered_lines() };
        let is_reordered = expected.iter().zip(&actual).take(n_ordered).any(|(a, b)| a != b);
        if missing.is_empty() && extra.is_empty() && is_reordered {
            found.push("another order".to_owned());
        }
        found.extend(missing.iter().map(|line| format!("lacks {line}")));
        found.extend(extra.iter().map(|line| format!("adds {line}")));
        found
    }
}

/// Returns the lines of both outputs. JSON has a line per value, except in fields that only leveret
/// has.
fn comparable_lines(recorded: &str, actual: &str) -> (Vec<String>, Vec<String>) {
    let lines = |text: &str| text.lines().map(str::to_owned).collect();
    let (Some(recorded), Some(actual)) = (parse(recorded), parse(actual)) else {
        let compact = |text| parse(text).map_or_else(|| lines(text), |json| vec![json.to_string()]);
        return (compact(recorded), compact(actual));
    };
    let (mut expected, mut found) = (Vec::new(), Vec::new());
    flatten("", &recorded, &mut expected);
    flatten("", &actual, &mut found);
    let paths: BTreeSet<_> = expected.iter().map(|(path, _)| path.clone()).collect();
    found.retain(|(path, _)| paths.contains(path.trim_end_matches("[]")));
    let lines = |values: Vec<_>| {
        Vec::from_iter(values.iter().map(|(path, value)| format!("{path} = {value}")))
    };
    (lines(expected), lines(found))
}

fn parse(output: &str) -> Option<Value> {
    let json = serde_json::from_str(output);
    json.ok().filter(|json: &Value| json.is_array() || json.is_object())
}

fn flatten(path: &str, value: &Value, values: &mut Vec<(String, String)>) {
    match value {
        Value::Array(items) => {
            values.push((path.to_owned(), "array".to_owned()));
            for item in items {
                flatten(&format!("{path}[]"), item, values);
            }
        }
        Value::Object(fields) => {
            values.push((path.to_owned(), "object".to_owned()));
            for (key, field) in fields {
                flatten(&format!("{path}.{key}"), field, values);
            }
        }
        _ => values.push((path.to_owned(), value.to_string())),
    }
}

/// Returns the lines that remain after each of `others` has removed one that equals it.
fn without<'a>(lines: &'a [String], others: &[String]) -> Vec<&'a String> {
    let mut rest: Vec<_> = lines.iter().collect();
    for other in others {
        if let Some(index) = rest.iter().position(|line| *line == other) {
            rest.remove(index);
        }
    }
    rest
}

/// A line `COMMAND => TEXT` of two regular expressions.
struct Rule {
    line: String,
    command: Regex,
    text: Regex,
}

impl Rule {
    /// Reads a file in which every paragraph begins with a comment that gives its reason.
    fn read(file: &str, anchor: &str) -> Vec<Self> {
        let text = fs::read_to_string(path(file)).unwrap();
        assert!(text.split("\n\n").all(|it| it.starts_with('#')), "a rule in {file} has no reason");
        let rule = |line: &str| {
            let (command, text) =
                line.split_once(" => ").unwrap_or_else(|| panic!("bad rule: {line}"));
            let compile = |pattern: String| Regex::new(&pattern).unwrap();
            Self {
                line: line.to_owned(),
                command: compile(format!("^(?:{command}) ")),
                text: compile(format!("{anchor}(?:{text})")),
            }
        };
        text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).map(rule).collect()
    }
}

/// The values that differ between two runs of the same program.
struct Varying(Vec<Rule>);

impl Varying {
    fn read() -> Self {
        Self(Rule::read("varying.txt", ""))
    }

    /// Replaces the first group of each match with `*`.
    fn mask(&self, name: &str, mut lines: Vec<String>) -> Vec<String> {
        for rule in self.0.iter().filter(|rule| rule.command.is_match(name).unwrap()) {
            for line in &mut lines {
                let groups = rule.text.captures_iter(line).filter_map(|it| it.unwrap().get(1));
                for range in Vec::from_iter(groups.map(|it| it.range())).into_iter().rev() {
                    line.replace_range(range, "*");
                }
            }
        }
        lines
    }
}

/// The deliberate differences, each with whether it has occurred.
struct Allowed(Vec<(Rule, bool)>);

impl Allowed {
    fn read() -> Self {
        Self(Rule::read("differences.txt", "^").into_iter().map(|rule| (rule, false)).collect())
    }

    /// Returns the differences of a run that are not listed.
    fn filter(&mut self, name: &str, mut differences: Vec<String>) -> Vec<String> {
        for (rule, is_used) in &mut self.0 {
            if !differences.is_empty() && rule.command.is_match(name).unwrap() {
                let n_before = differences.len();
                differences.retain(|difference| !rule.text.is_match(difference).unwrap());
                *is_used |= differences.len() < n_before;
            }
        }
        differences.iter().map(|difference| format!("{name} => {difference}")).collect()
    }

    fn unused(&self) -> impl Iterator<Item = String> {
        let unused = self.0.iter().filter(|(_, is_used)| !is_used);
        unused.map(|(rule, _)| format!("listed, but no longer a difference: {}", rule.line))
    }
}
