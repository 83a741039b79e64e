//! The steps from a new connection to an open vhost.

use leveret_codec::{Table, Value};
use leveret_frontend::connection::{
    IdleTimeouts, IdleTimer, Login, LoginCredentials, LoginProgress, sasl,
};
use leveret_frontend::contract::{Broker, Report};
use leveret_frontend::limits::PAUSED_HEARTBEAT_MS;
use leveret_frontend::{
    Answer, ConnectionEnd, ConnectionSettings, ConnectionState, Mechanism, Peer,
};
use leveret_model::Timestamp;

use crate::command::{Command, Request};
use crate::context::{Context, Ending, Progress};
use crate::frame::{Code, FrameWriter, Pairs, RequestId, key};
use crate::limits::MISSED_HEARTBEATS_MAX;
use crate::settings::Terms;

/// A handshake in progress.
#[derive(Debug)]
pub(crate) struct Handshake {
    step: Step,
    /// When the client was last answered.
    step_began_at: Timestamp,
    /// The login that the current step waits for.
    login: Option<Login>,
    /// The node's answer to that login.
    answer: Option<Answer>,
}

/// The command that is expected next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    PeerProperties,
    SaslHandshake,
    SaslAuthenticate,
    Tune,
    Open,
    Done,
}

impl Handshake {
    pub(crate) fn new(now: Timestamp) -> Self {
        Self { step: Step::PeerProperties, step_began_at: now, login: None, answer: None }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.step == Step::Done
    }

    pub(crate) fn state(&self) -> ConnectionState {
        match self.step {
            Step::Tune => ConnectionState::Tuning,
            Step::Open | Step::Done => ConnectionState::Opening,
            _ => ConnectionState::Starting,
        }
    }

    /// Returns when the client's time for its next step ends. A login has its own timeouts.
    pub(crate) fn deadline(&self, config: &ConnectionSettings) -> Option<Timestamp> {
        self.login.is_none().then(|| self.step_began_at.plus(config.handshake_timeout_ms))
    }

    pub(crate) fn on_answer(&mut self, answer: Answer) {
        if !matches!(answer, Answer::Noted) {
            self.answer = Some(answer);
        }
    }

    pub(crate) fn execute<B: Broker>(
        &mut self,
        command: Command<'_>,
        terms: &mut Terms,
        cx: &mut Context<'_, B>,
    ) -> Result<Progress, Ending> {
        self.step = match (self.step, command) {
            (Step::PeerProperties, Command::Request(id, Request::PeerProperties(properties))) => {
                terms.client_properties = to_table(&properties);
                let own = terms.config.advertised_properties();
                let texts =
                    own.0.iter().filter_map(|(name, value)| Some((name.as_str(), value.as_str()?)));
                FrameWriter::response(id, Code::Ok, cx.out).map(texts);
                Step::SaslHandshake
            }
            (Step::SaslHandshake, Command::Request(id, Request::SaslHandshake)) => {
                let offered = sasl::offered(&terms.config, &cx.client.peer);
                let mut names: Vec<&str> = offered.map(Mechanism::name).collect();
                if terms.anonymous_login.is_some() {
                    names.push(sasl::ANONYMOUS);
                }
                FrameWriter::response(id, Code::Ok, cx.out)
                    .list(names, |frame, name| frame.text(name));
                Step::SaslAuthenticate
            }
            (
                Step::SaslAuthenticate,
                Command::Request(id, Request::SaslAuthenticate { mechanism, response }),
            ) => {
                if self.login.is_none() {
                    let (mechanism, credentials) =
                        read_credentials(mechanism, response, terms, &cx.client.peer)
                            .map_err(|code| refuse_sasl(id, code, cx))?;
                    cx.core.mechanism = mechanism;
                    let info =
                        cx.core.info(cx.client, self.state(), terms.client_properties.clone());
                    cx.broker.report(Report::Identified { protocol: crate::NAME, info: &info });
                    self.login =
                        Some(Login::start(credentials, None, cx.client, cx.broker, cx.now));
                }
                if !self.advance_login(id, Code::LoginFailed, cx)? {
                    return Ok(Progress::Waiting);
                }
                cx.respond(id, Code::Ok);
                let settings = &terms.settings;
                FrameWriter::new(key::TUNE, cx.out)
                    .u32(settings.frame_max.saturating_u32())
                    .u32(settings.heartbeat.into());
                Step::Tune
            }
            (Step::Tune, Command::Tune { frame_bytes_max, heartbeat_s }) => {
                let limits = [terms.settings.frame_max.saturating_u32(), frame_bytes_max];
                terms.frame_bytes_max =
                    limits.into_iter().filter(|max| *max > 0).min().unwrap_or(0);
                cx.core.idle = IdleTimer::new(idle_timeouts(heartbeat_s), cx.now);
                Step::Open
            }
            (Step::Open, Command::Request(id, Request::Open { vhost })) => {
                self.login.get_or_insert_with(|| Login::open(vhost.into()));
                if !self.advance_login(id, Code::VhostRefused, cx)? {
                    return Ok(Progress::Waiting);
                }
                let host = terms.address.host.as_str();
                let port = terms.address.port.to_string();
                let address = [("advertised_host", host), ("advertised_port", &port)];
                FrameWriter::response(id, Code::Ok, cx.out).map(address);
                Step::Done
            }
            (step, _) => {
                return Err(Ending::new(ConnectionEnd::Handshake(format!("expected {step:?}"))));
            }
        };
        self.step_began_at = cx.now;
        Ok(Progress::Done)
    }

    /// Returns whether the login has done its part. A failure is answered with `code`.
    fn advance_login<B: Broker>(
        &mut self,
        id: RequestId,
        code: Code,
        cx: &mut Context<'_, B>,
    ) -> Result<bool, Ending> {
        let Some(login) = &mut self.login else { unreachable!("the step has started a login") };
        match login.advance(self.answer.take(), cx.client, cx.broker, cx.now) {
            Ok(LoginProgress::Pending) => Ok(false),
            Ok(LoginProgress::Authenticated | LoginProgress::Open) => {
                self.login = None;
                Ok(true)
            }
            Err(failure) => {
                cx.respond(id, code);
                Err(Ending::new(failure.to_end()))
            }
        }
    }
}

/// Parses the fields of SaslAuthenticate. Returns the mechanism's name and the login.
pub(crate) fn read_credentials(
    name: &str,
    response: &[u8],
    terms: &Terms,
    peer: &Peer,
) -> Result<(&'static str, LoginCredentials), Code> {
    if name == sasl::ANONYMOUS {
        let login = terms.anonymous_login.clone().ok_or(Code::UnknownMechanism)?;
        return Ok((sasl::ANONYMOUS, login));
    }
    let offered = sasl::offered(&terms.config, peer).find(|mechanism| mechanism.name() == name);
    let mechanism = offered.ok_or(Code::UnknownMechanism)?;
    Ok((mechanism.name(), sasl::parse(mechanism, response, peer).ok_or(Code::SaslError)?))
}

/// Answers SaslAuthenticate with a failure other than wrong credentials.
pub(crate) fn refuse_sasl<B: Broker>(id: RequestId, code: Code, cx: &mut Context<'_, B>) -> Ending {
    cx.respond(id, code);
    let reason = match code {
        Code::UnknownMechanism => "the SASL mechanism is not offered",
        Code::MechanismChanged => "the new secret has another SASL mechanism",
        Code::UserChanged => "the new secret is that of another user",
        _ => "the SASL response is malformed",
    };
    let user = cx.client.user_name.to_string();
    Ending::new(ConnectionEnd::LoginRefused { user, reason: reason.to_owned() })
}

// rabbitmq: the client's interval applies
fn idle_timeouts(heartbeat_s: u32) -> IdleTimeouts {
    let heartbeat_s = u16::try_from(heartbeat_s).unwrap_or(u16::MAX);
    let interval_ms = u32::from(heartbeat_s) * 1000;
    IdleTimeouts {
        heartbeat_s,
        receive_ms: interval_ms * MISSED_HEARTBEATS_MAX,
        send_ms: interval_ms / 2,
        paused_send_ms: PAUSED_HEARTBEAT_MS,
    }
}

/// Converts a map for the HTTP API, without the keys that are too long for a table.
pub(crate) fn to_table(pairs: &Pairs<'_>) -> Table {
    let fitting = pairs.iter().filter(|(name, _)| name.len() <= leveret_codec::SHORT_STRING_MAX);
    Table(fitting.map(|(name, value)| ((*name).to_owned(), Value::from(*value))).collect())
}
