//! Parses scenario lines into steps. `tests/differential/README.md` documents the syntax.

use std::time::Duration;

use leveret_codec::Table;

use super::catalogue::{self, Kind, Method};
use super::text::{Reader, Result, octet, parse};
use super::wire::{self, Argument, Arguments};

/// The default duration of `nothing`.
const NOTHING: Duration = Duration::from_millis(200);

/// One line of a scenario.
#[derive(Clone, Debug)]
pub(super) enum Step {
    /// A management API request.
    Http { verb: String, path: String, body: String },
    /// A pause.
    Sleep(Duration),
    /// An action on a connection.
    On { endpoint: Endpoint, times: u32, action: Action },
}

/// A connection label and a channel number; 0 if the line names no channel.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Endpoint {
    pub(super) connection: String,
    pub(super) channel: u16,
}

impl std::fmt::Display for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.channel {
            0 => f.write_str(&self.connection),
            channel => write!(f, "{}.{channel}", self.connection),
        }
    }
}

/// An action on a connection.
#[derive(Clone, Debug)]
pub(super) enum Action {
    /// Sends a method, with content where `content` is given.
    Send { method: &'static Method, arguments: Arguments, content: Option<(Arguments, Vec<u8>)> },
    /// Like `Send`, and waits for the response.
    Call { method: &'static Method, arguments: Arguments },
    /// Sends a content header alone.
    Header { class: u16, weight: u16, size: u64, properties: Arguments },
    /// Sends a body frame alone.
    Body(Vec<u8>),
    /// Sends a frame.
    Frame { kind: u8, size: Option<u32>, end: Option<u8>, payload: Vec<u8> },
    /// Sends raw bytes.
    Octets(Vec<u8>),
    /// Opens the socket without sending anything.
    Connect,
    /// Opens the socket, sends the protocol header and waits for connection.start.
    Greet,
    /// Logs in with the given parameters.
    Login(Box<Login>),
    /// Closes the socket without `connection.close`.
    Drop,
    /// Stops acknowledging closes and opening channels automatically.
    Manual,
    /// Calls `basic.get` with no-ack until the queue is empty.
    GetAll { queue: Vec<u8> },
    /// Polls until a queue is in `state`.
    Until { queue: Vec<u8>, state: QueueState },
    /// Waits for this many events, not counting confirms.
    Take(usize),
    /// Waits for this many events, counting confirms.
    TakeInOrder(usize),
    /// Waits for this many confirms, or for all outstanding ones.
    Confirms(Option<usize>),
    /// Waits for the duration and logs the events that arrive.
    Nothing(Duration),
    /// Waits until the socket closes. If `timed`, logs whether the close was delayed.
    End { timed: bool },
}

/// The state that `until` waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum QueueState {
    Ready(u64),
    Consumers(u64),
    Gone,
}

/// Login and tuning parameters.
#[derive(Clone, Debug)]
pub(super) struct Login {
    pub(super) user: String,
    pub(super) password: String,
    pub(super) vhost: String,
    pub(super) channel_max: Option<u16>,
    pub(super) frame_max: Option<u32>,
    pub(super) heartbeat: u16,
    /// The capabilities, all of them by default.
    pub(super) capabilities: Option<Table>,
}

impl Default for Login {
    fn default() -> Self {
        Self {
            user: "guest".into(),
            password: "guest".into(),
            vhost: "<vhost>".into(),
            channel_max: None,
            frame_max: None,
            heartbeat: 0,
            capabilities: None,
        }
    }
}

impl Step {
    /// Parses a line.
    pub(super) fn read(line: &str) -> Result<Self> {
        if let Some(rest) = line.strip_prefix("http ") {
            return Self::http(rest);
        }
        if let Some(rest) = line.strip_prefix("sleep ") {
            return Ok(Self::Sleep(duration(rest.trim())?));
        }
        let (times, rest) = match line.strip_prefix("repeat ") {
            Some(rest) => {
                let (times, rest) = rest.split_once(':').ok_or("`repeat N: LINE` expected")?;
                (parse(times.trim())?, rest.trim())
            }
            None => (1, line),
        };
        let split = rest.find(['>', '<', '~']).ok_or("neither `>`, `<` nor `~`")?;
        let (endpoint, rest) = rest.split_at(split);
        let endpoint = Endpoint::read(endpoint)?;
        let action = match rest.as_bytes() {
            [b'>', b'>', ..] => Action::sending(rest.get(2..).unwrap_or_default(), Wait::Never)?,
            [b'>', ..] => Action::sending(rest.get(1..).unwrap_or_default(), Wait::IfSynchronous)?,
            [b'<', ..] => Action::waiting(rest.get(1..).unwrap_or_default())?,
            _ => Action::until(rest.get(1..).unwrap_or_default())?,
        };
        Ok(Self::On { endpoint, times, action })
    }

    fn http(rest: &str) -> Result<Self> {
        let mut words = rest.trim().splitn(3, ' ');
        let verb = words.next().unwrap_or_default().to_owned();
        let path = words.next().ok_or("`http VERB PATH BODY` expected")?.to_owned();
        let body = words.next().unwrap_or_default().trim().to_owned();
        if !body.is_empty() && serde_json::from_str::<serde_json::Value>(&body).is_err() {
            return Err("the body is not JSON".into());
        }
        Ok(Self::Http { verb, path, body })
    }
}

impl Endpoint {
    fn read(text: &str) -> Result<Self> {
        let (connection, channel) = match text.split_once('.') {
            Some((connection, channel)) => (connection, parse(channel)?),
            None => (text, 0),
        };
        if connection.is_empty() || !connection.bytes().all(|b| b.is_ascii_alphanumeric()) {
            return Err(format!("`{text}` is not a connection and channel"));
        }
        Ok(Self { connection: connection.to_owned(), channel })
    }
}

/// Whether the step waits for the method's response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wait {
    IfSynchronous,
    Never,
}

impl Action {
    /// Returns whether the action only waits.
    pub(super) fn waits(&self) -> bool {
        matches!(
            self,
            Self::Until { .. }
                | Self::Take(_)
                | Self::TakeInOrder(_)
                | Self::Confirms(_)
                | Self::Nothing(_)
                | Self::End { .. }
        )
    }

    fn sending(text: &str, wait: Wait) -> Result<Self> {
        let mut reader = Reader::new(text);
        let word = reader.word("");
        match word {
            "connect" => Ok(Self::Connect),
            "greet" => Ok(Self::Greet),
            "drop" => Ok(Self::Drop),
            "manual" => Ok(Self::Manual),
            "octets" => Ok(Self::Octets(reader.octets()?)),
            "body" => Ok(Self::Body(reader.quoted()?)),
            "get-all" => Ok(Self::GetAll { queue: queue(&mut reader)? }),
            "login" => Self::login(&mut reader),
            "frame" => Self::frame(&mut reader),
            "header" => Self::header(&mut reader),
            name => match catalogue::by_name(name) {
                Some(method) => Self::method(method, &mut reader, wait),
                None => Err(format!("`{name}` is neither a method nor a scenario keyword")),
            },
        }
    }

    fn method(method: &'static Method, reader: &mut Reader<'_>, wait: Wait) -> Result<Self> {
        let known: Vec<_> = method.arguments().collect();
        let arguments = wire::read_arguments(reader, known.into_iter())?;
        if reader.eat('|') {
            let properties = properties(reader)?;
            let body = if reader.eat('|') { reader.quoted()? } else { Vec::new() };
            finished(reader)?;
            return Ok(Self::Send { method, arguments, content: Some((properties, body)) });
        }
        finished(reader)?;
        let answered = method.has_response() && !wire::is_set(&arguments, "nowait");
        if answered && wait == Wait::IfSynchronous {
            return Ok(Self::Call { method, arguments });
        }
        Ok(Self::Send { method, arguments, content: None })
    }

    fn header(reader: &mut Reader<'_>) -> Result<Self> {
        let known = [("class", Kind::Short), ("weight", Kind::Short), ("size", Kind::LongLong)];
        let given = wire::read_arguments(reader, known.into_iter())?;
        let properties = if reader.eat('|') { properties(reader)? } else { Arguments::new() };
        finished(reader)?;
        let class = match wire::find(&given, "class") {
            Some(Argument::Number(class)) => *class as u16,
            _ => 60,
        };
        Ok(Self::Header {
            class,
            weight: wire::number(&given, "weight") as u16,
            size: wire::number(&given, "size"),
            properties,
        })
    }

    /// Parses `frame 1 size=5 end=00: OCTETS`.
    fn frame(reader: &mut Reader<'_>) -> Result<Self> {
        let (head, payload) =
            reader.rest().split_once(':').ok_or("`frame KIND: OCTETS` expected")?;
        let mut words = head.split_whitespace();
        let kind = parse(words.next().unwrap_or_default())?;
        let (mut size, mut end) = (None, None);
        for word in words {
            match word.split_once('=') {
                Some(("size", n)) => size = Some(parse(n)?),
                Some(("end", digits)) => end = Some(octet(digits)?),
                _ => return Err(format!("`{word}` is neither size=N nor end=HH")),
            }
        }
        Ok(Self::Frame { kind, size, end, payload: Reader::new(payload).octets()? })
    }

    fn login(reader: &mut Reader<'_>) -> Result<Self> {
        let known = [
            ("user", Kind::LongString),
            ("password", Kind::LongString),
            ("vhost", Kind::LongString),
            ("channel-max", Kind::Short),
            ("frame-max", Kind::Long),
            ("heartbeat", Kind::Short),
            ("capabilities", Kind::Table),
        ];
        let given = wire::read_arguments(reader, known.into_iter())?;
        finished(reader)?;
        let mut login = Login::default();
        for (name, value) in given {
            match (name, value) {
                ("user", Argument::String(user)) => {
                    login.user = lossy(&user);
                    // The password of all users that scenarios create.
                    login.password = "pw".into();
                }
                ("password", Argument::String(password)) => login.password = lossy(&password),
                ("vhost", Argument::String(vhost)) => login.vhost = lossy(&vhost),
                ("channel-max", Argument::Number(n)) => login.channel_max = Some(n as u16),
                ("frame-max", Argument::Number(n)) => login.frame_max = Some(n as u32),
                ("heartbeat", Argument::Number(n)) => login.heartbeat = n as u16,
                ("capabilities", Argument::Table(table)) => login.capabilities = Some(table),
                (name, _) => return Err(format!("`{name}` has the wrong type")),
            }
        }
        Ok(Self::Login(Box::new(login)))
    }

    fn waiting(text: &str) -> Result<Self> {
        let words: Vec<&str> = text.split_whitespace().collect();
        match words.as_slice() {
            ["confirms"] => Ok(Self::Confirms(None)),
            ["confirms", count] => Ok(Self::Confirms(Some(parse(count)?))),
            ["in", "order", count] => Ok(Self::TakeInOrder(parse(count)?)),
            ["nothing"] => Ok(Self::Nothing(NOTHING)),
            ["nothing", time] => Ok(Self::Nothing(duration(time)?)),
            ["end"] => Ok(Self::End { timed: false }),
            ["end", "timed"] => Ok(Self::End { timed: true }),
            [count] => Ok(Self::Take(parse(count)?)),
            _ => Err(format!("unknown wait step `{}`", text.trim())),
        }
    }

    /// Parses `queue q ready 3`, `queue q consumers 1` or `queue q gone`.
    fn until(text: &str) -> Result<Self> {
        let mut reader = Reader::new(text);
        if reader.word("") != "queue" {
            return Err("`~ queue NAME STATE` expected".into());
        }
        reader.eat(' ');
        let queue = reader.string("")?;
        let words: Vec<&str> = reader.rest().split_whitespace().collect();
        let state = match words.as_slice() {
            ["ready", count] => QueueState::Ready(parse(count)?),
            ["consumers", count] => QueueState::Consumers(parse(count)?),
            ["gone"] => QueueState::Gone,
            _ => return Err("`ready N`, `consumers N` or `gone` expected".into()),
        };
        Ok(Self::Until { queue, state })
    }
}

fn queue(reader: &mut Reader<'_>) -> Result<Vec<u8>> {
    let given = wire::read_arguments(reader, [("queue", Kind::ShortString)].into_iter())?;
    finished(reader)?;
    match given.into_iter().next() {
        Some((_, Argument::String(queue))) => Ok(queue),
        _ => Err("`queue=NAME` expected".into()),
    }
}

fn properties(reader: &mut Reader<'_>) -> Result<Arguments> {
    let known: Vec<_> = catalogue::properties().collect();
    wire::read_arguments(reader, known.into_iter())
}

fn finished(reader: &Reader<'_>) -> Result<()> {
    if reader.is_done() { Ok(()) } else { Err(format!("unexpected trailing `{}`", reader.rest())) }
}

fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Parses `200ms` or `3s`.
fn duration(text: &str) -> Result<Duration> {
    match (text.strip_suffix("ms"), text.strip_suffix('s')) {
        (Some(ms), _) => parse(ms).map(Duration::from_millis),
        (None, Some(seconds)) => parse(seconds).map(Duration::from_secs),
        _ => Err(format!("`{text}` is not a duration such as 200ms or 3s")),
    }
}
