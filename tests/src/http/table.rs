//! Parses and writes table files: requests, each followed by its recorded response.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use serde_json::Value;

/// A file of requests.
pub(super) struct Table {
    pub(super) path: PathBuf,
    pub(super) lines: Vec<Line>,
}

/// A line of a table.
pub(super) enum Line {
    /// A comment or an empty line.
    Text(String),
    /// Sends later requests as this user, `name:password`.
    As(String),
    /// Connects the AMQP client, which publishes and consumes.
    ClientOpens,
    /// Disconnects the AMQP client.
    ClientLeaves,
    /// A request.
    Case(Box<Case>),
}

/// A request and its recorded response.
pub(super) struct Case {
    /// Whether only keys and types are compared, and only the first element of each list.
    pub(super) only_types: bool,
    /// Whether the request is retried for a few seconds, because statistics lag.
    pub(super) eventually: bool,
    pub(super) verb: String,
    pub(super) path: String,
    pub(super) body: String,
    pub(super) response: Option<Response>,
}

/// An HTTP status and body.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Response {
    pub(super) status: u16,
    /// `Null` if there is no body.
    pub(super) body: Value,
}

/// The indentation of responses.
const INDENT: &str = "    ";

impl Table {
    /// Loads all `.table` files in `folder`, sorted by name.
    pub(super) fn load_all(folder: &Path) -> Result<Vec<Self>, String> {
        let wrong = |error: std::io::Error| format!("{}: {error}", folder.display());
        let mut tables = Vec::new();
        for entry in std::fs::read_dir(folder).map_err(wrong)? {
            let path = entry.map_err(wrong)?.path();
            if path.extension().is_some_and(|kind| kind == "table") {
                let text = std::fs::read_to_string(&path).map_err(wrong)?;
                let lines = parse(&text).map_err(|error| format!("{}: {error}", path.display()))?;
                tables.push(Self { path, lines });
            }
        }
        tables.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(tables)
    }

    /// Returns the file name.
    pub(super) fn name(&self) -> String {
        self.path.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }

    /// Writes the table with its current responses.
    pub(super) fn save(&self) -> std::io::Result<()> {
        let mut text = String::new();
        for line in &self.lines {
            let _infallible = match line {
                Line::Text(line) => writeln!(text, "{line}"),
                Line::As(user) => writeln!(text, "as {user}"),
                Line::ClientOpens => writeln!(text, "client opens"),
                Line::ClientLeaves => writeln!(text, "client leaves"),
                Line::Case(request) => writeln!(text, "{}", request.show()),
            };
        }
        std::fs::write(&self.path, text)
    }
}

impl Case {
    /// Returns the verb and path, which identify the request in reports and `differences.txt`.
    pub(super) fn name(&self) -> String {
        format!("{} {}", self.verb, self.path)
    }

    fn show(&self) -> String {
        let mut text = String::new();
        text.push_str(if self.only_types { "~" } else { "" });
        text.push_str(if self.eventually { "@" } else { "" });
        if !text.is_empty() {
            text.push(' ');
        }
        text.push_str(&self.name());
        if !self.body.is_empty() {
            text.push(' ');
            text.push_str(&self.body);
        }
        if let Some(response) = &self.response {
            let _infallible = write!(text, "\n{INDENT}{}", response.status);
            if !response.body.is_null() {
                let _infallible = write!(text, " {}", response.body);
            }
        }
        text
    }

    fn parse(line: &str) -> Option<Self> {
        let marks = line.len() - line.trim_start_matches(['~', '@']).len();
        let (marks, rest) = line.split_at(marks);
        let mut words = rest.trim_start().splitn(3, ' ');
        let (verb, path) = (words.next()?, words.next()?);
        let known = ["GET", "PUT", "POST", "DELETE", "HEAD", "OPTIONS", "PATCH"].contains(&verb);
        (known && path.starts_with('/')).then(|| Self {
            only_types: marks.contains('~'),
            eventually: marks.contains('@'),
            verb: verb.to_owned(),
            path: path.to_owned(),
            body: words.next().unwrap_or_default().to_owned(),
            response: None,
        })
    }
}

fn parse(text: &str) -> Result<Vec<Line>, String> {
    let mut lines = Vec::new();
    for (number, line) in text.lines().enumerate() {
        let wrong = || format!("line {}: {line}", number + 1);
        if let Some(response) = line.strip_prefix(INDENT) {
            let Some(Line::Case(request)) = lines.last_mut() else { return Err(wrong()) };
            request.response = Some(parse_response(response).ok_or_else(wrong)?);
            continue;
        }
        lines.push(match line {
            "client opens" => Line::ClientOpens,
            "client leaves" => Line::ClientLeaves,
            _ if line.is_empty() || line.starts_with('#') => Line::Text(line.to_owned()),
            _ => match line.strip_prefix("as ") {
                Some(user) => Line::As(user.to_owned()),
                None => Line::Case(Box::new(Case::parse(line).ok_or_else(wrong)?)),
            },
        });
    }
    Ok(lines)
}

fn parse_response(text: &str) -> Option<Response> {
    let (status, body) = text.split_once(' ').unwrap_or((text, "null"));
    Some(Response { status: status.parse().ok()?, body: serde_json::from_str(body).ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_round_trip() {
        for text in [
            "GET /api/queues",
            "~@ GET /api/nodes\n    200 [{\"a\":\"<number>\"}]",
            "PUT /api/queues/%2F/q {\"a\": 1}\n    201",
        ] {
            let lines = parse(text).unwrap();
            let [Line::Case(request)] = lines.as_slice() else { panic!("{text}") };
            assert_eq!(request.show(), text);
        }
        assert!(parse("    200").is_err());
        assert!(parse("FETCH /api").is_err());
    }
}
