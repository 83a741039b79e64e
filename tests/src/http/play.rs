//! Sends the requests of each table in order, and compares or records the responses.

use std::path::Path;
use std::time::Duration;

use serde_json::Value;

use super::compare::{Difference, compare};
use super::differences::KnownDifferences;
use super::mask::mask;
use super::table::{Case, Line, Response, Table};
use crate::Target;
use crate::client::{Client, Login, Outgoing};
use crate::clock::{Deadline, TIMEOUT, pause};
use crate::request::Request;
use leveret_codec::amqp::{basic, queue};

/// The default user, an administrator.
const GUEST: &str = "guest:guest";

/// The vhost that the tables use.
const VHOST: &str = "http";

/// The time allowed for lagging statistics to reach the recorded values.
const EVENTUALLY: Duration = Duration::from_secs(8);

/// The time to wait for RabbitMQ's statistics before recording.
const LAG: Duration = Duration::from_secs(4);

/// Plays all tables in `folder`. Returns the request count and the problems found.
///
/// # Errors
/// If the directory cannot be read or the broker does not respond.
pub fn play_all(folder: &Path, target: Target) -> Result<(usize, Vec<String>), String> {
    let known = KnownDifferences::load(&folder.join("differences.txt"))?;
    let (mut n_requests, mut problems) = (0, Vec::new());
    for mut table in Table::load_all(folder)? {
        let name = table.name();
        let mut check = |player: &Player, request: &mut Case| {
            n_requests += 1;
            let Some(recorded) = &request.response else {
                problems.push(format!("{name}: {} has no recorded response", request.name()));
                return Ok(());
            };
            for difference in player.differences(request, recorded, &known)? {
                let Difference { location, what } = difference;
                problems.push(format!("{name} | {} | {location} | {what}", request.name()));
            }
            Ok(())
        };
        Player::new(target)?.play(&mut table, &mut check)?;
    }
    problems.extend(known.unmet().map(|line| format!("stale entry in differences.txt: {line}")));
    Ok((n_requests, problems))
}

/// Records all tables in `folder` and returns the request count.
///
/// # Errors
/// If the directory cannot be read or written, or the broker does not respond.
pub fn record_all(folder: &Path, target: Target) -> Result<usize, String> {
    let mut n_requests = 0;
    for mut table in Table::load_all(folder)? {
        let mut record = |player: &Player, request: &mut Case| {
            n_requests += 1;
            if request.eventually {
                pause(LAG);
            }
            request.response = Some(player.execute(request)?);
            Ok(())
        };
        Player::new(target)?.play(&mut table, &mut record)?;
        table.save().map_err(|error| format!("{}: {error}", table.name()))?;
    }
    Ok(n_requests)
}

struct Player {
    target: Target,
    user: String,
    node: String,
    client: Option<Client>,
    /// The name of the client's connection, once it is open.
    connection: String,
}

impl Player {
    /// Creates a player for one table, with an empty vhost.
    fn new(target: Target) -> Result<Self, String> {
        let mut player = Self {
            target,
            user: GUEST.to_owned(),
            node: String::new(),
            client: None,
            connection: String::new(),
        };
        let overview = player.send("GET", "/api/overview", "")?;
        player.node = overview.body["node"].as_str().unwrap_or_default().to_owned();
        player.clean()?;
        player.send("PUT", &format!("/api/vhosts/{VHOST}"), "{}")?;
        let everything = r#"{"configure":".*","write":".*","read":".*"}"#;
        player.send("PUT", &format!("/api/permissions/{VHOST}/guest"), everything)?;
        Ok(player)
    }

    /// Deletes the vhosts, users and global parameters that tables create.
    fn clean(&self) -> Result<(), String> {
        for what in ["vhosts", "users", "global-parameters"] {
            let all = self.send("GET", &format!("/api/{what}"), "")?;
            let names = all.body.as_array().into_iter().flatten();
            for name in names.filter_map(|one| one["name"].as_str()) {
                if name.starts_with(VHOST) {
                    self.send("DELETE", &format!("/api/{what}/{name}"), "")?;
                }
            }
        }
        Ok(())
    }

    fn play(
        &mut self,
        table: &mut Table,
        each: &mut dyn FnMut(&Self, &mut Case) -> Result<(), String>,
    ) -> Result<(), String> {
        for line in &mut table.lines {
            match line {
                Line::Text(_) => {}
                Line::As(user) => user.clone_into(&mut self.user),
                Line::ClientOpens => self.open_client()?,
                Line::ClientLeaves => self.client = None,
                Line::Case(request) => each(self, request)?,
            }
        }
        self.client = None;
        GUEST.clone_into(&mut self.user);
        self.clean()
    }

    /// Opens a client that publishes two messages and holds one of them unacked.
    fn open_client(&mut self) -> Result<(), String> {
        let login = Login { vhost: VHOST, ..Login::default() };
        let mut client = Client::login(self.target.amqp, &login);
        client.open(1);
        client
            .call(1, queue::Declare { queue: "busy".into(), durable: true, ..Default::default() });
        client.call(1, basic::Qos { prefetch_count: 1, global: false });
        client.confirms(1);
        for (tag, body) in [(1, "one"), (2, "two")] {
            client.publish(1, &Outgoing::new("", "busy", body));
            client.all_confirmed(1, tag, 1);
        }
        let consume = basic::Consume {
            queue: "busy".into(),
            consumer_tag: "tag".into(),
            ..Default::default()
        };
        client.call(1, consume);
        let _held = client.next_message(1);
        self.client = Some(client);
        self.connection = self.await_connection()?;
        Ok(())
    }

    fn await_connection(&self) -> Result<String, String> {
        let deadline = Deadline::after(EVENTUALLY);
        while !deadline.is_over() {
            let all = self.send("GET", &format!("/api/vhosts/{VHOST}/connections"), "")?;
            if let Some(name) = all.body[0]["name"].as_str() {
                return Ok(name.to_owned());
            }
            pause(Duration::from_millis(50));
        }
        Err("the client's connection is not in the list".to_owned())
    }

    /// Sends a request and returns the masked response, with placeholders for node and connection
    /// names.
    fn execute(&self, request: &Case) -> Result<Response, String> {
        let response = self.send(&request.verb, &self.with_names(&request.path), &request.body)?;
        let text = mask(&response.body, request.only_types).to_string();
        let mut text = text.replace(&self.node, "{node}");
        if !self.connection.is_empty() {
            text = text.replace(&self.connection, "{connection}");
        }
        let body: Value = serde_json::from_str(&text).map_err(|error| error.to_string())?;
        Ok(Response { status: response.status, body })
    }

    fn with_names(&self, path: &str) -> String {
        let connection = self.connection.replace(' ', "%20").replace('>', "%3E");
        path.replace("{node}", &self.node).replace("{connection}", &connection)
    }

    fn send(&self, verb: &str, path: &str, body: &str) -> Result<Response, String> {
        let (to, user, limit) = (self.target.management, &*self.user, TIMEOUT);
        let (status, body) = Request { to, user, verb, path, body, limit }.send()?;
        Ok(Response { status, body })
    }

    /// Returns the differences from the recording that `differences.txt` does not list.
    fn differences(
        &self,
        request: &Case,
        recorded: &Response,
        known: &KnownDifferences,
    ) -> Result<Vec<Difference>, String> {
        let deadline = Deadline::after(EVENTUALLY);
        let name = request.name();
        loop {
            let mut found = compare(recorded, &self.execute(request)?);
            found.retain(|difference| !known.has(&name, difference));
            if found.is_empty() || !request.eventually || deadline.is_over() {
                return Ok(found);
            }
            pause(Duration::from_millis(100));
        }
    }
}
