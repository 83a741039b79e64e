//! The client's side of the connection handshake, without IO.
//!
//! [`Client`](crate::Client) drives it on a blocking socket, and a link on an asynchronous one. A
//! driver writes the output, passes in each frame that it reads, and limits the time.
// spec: 2.2.4 the connection class

use bytes::BytesMut;
use leveret_codec::amqp::AMQPClass;
use leveret_codec::amqp::connection::{self, AMQPMethod};
use leveret_codec::amqp_types::ShortString;
use leveret_codec::{Frame, FrameKind, Method, REFUSAL, Table, decode_method, put_method};

/// The smallest frame size that AMQP allows.
const FRAME_BYTES_MIN: u32 = 4096;

/// The frame size if neither side sets a limit; RabbitMQ's default.
pub(crate) const FRAME_BYTES_DEFAULT: u32 = 131_072;

/// The wishes of a client.
pub struct Login<'a> {
    /// The user name.
    pub user: &'a str,
    /// The password.
    pub password: &'a str,
    /// The vhost to open.
    pub vhost: ShortString,
    /// The SASL mechanisms.
    pub mechanisms: Mechanisms<'a>,
    /// The [`client_properties`].
    pub properties: Table,
    /// The highest channel number. 0 accepts the broker's.
    pub channel_max: u16,
    /// The largest frame in bytes. 0 accepts the broker's.
    pub frame_max: u32,
    /// The longest heartbeat interval. 0 accepts the broker's, and `None` disables heartbeats.
    pub heartbeat_seconds: Option<u16>,
}

/// The choice of a SASL mechanism.
#[derive(Clone, Copy, Debug)]
pub enum Mechanisms<'a> {
    /// This one, whatever the broker offers.
    Fixed(Mechanism),
    /// The first of these that the broker offers.
    FirstOffered(&'a [Mechanism]),
}

/// A SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    /// The user name and the password as text.
    Plain,
    /// The user name and the password as a field table.
    AmqPlain,
    /// The identity of the transport, such as a client certificate.
    External,
}

impl Mechanism {
    /// Returns the name on the wire.
    pub fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::AmqPlain => "AMQPLAIN",
            Self::External => "EXTERNAL",
        }
    }
}

/// The result of the handshake.
#[derive(Debug, Default)]
pub struct Agreed {
    /// The properties of `connection.start`.
    pub server_properties: Table,
    /// The highest channel number, or 0 for no limit.
    pub channel_max: u16,
    /// The largest frame in bytes, with its header and end octet.
    pub frame_max: u32,
    /// The heartbeat interval, or 0 for none.
    pub heartbeat_seconds: u16,
    /// Whether the broker has confirmed the capability of a link.
    pub knows_links: bool,
}

/// The method that a handshake waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// `connection.start`, in reply to the protocol header.
    Start,
    /// `connection.tune`, in reply to the login.
    Tune,
    /// `connection.open-ok`.
    OpenOk,
}

/// The reason why a handshake has failed. The texts of a broker are not escaped.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    /// The broker has sent `connection.close`. The output holds the reply.
    #[error("the broker closed the connection: {code} {text}")]
    Closed {
        /// The reply code.
        code: u16,
        /// The reply text.
        text: ShortString,
    },
    /// A frame is no method of the class connection.
    #[error("unexpected frame in the handshake")]
    UnexpectedFrame,
    /// Another method has arrived in place of this one.
    #[error("expected {0}")]
    Expected(&'static str),
    /// The broker offers only these mechanisms.
    #[error("the broker offers only the mechanisms '{0}'")]
    NoMechanism(String),
    /// The negotiated frame size is too small.
    #[error("frame_max {0} is below {FRAME_BYTES_MIN}")]
    FrameTooSmall(u32),
}

/// A handshake in progress.
pub struct Handshake<'a> {
    login: Login<'a>,
    step: Step,
    agreed: Agreed,
}

impl<'a> Handshake<'a> {
    /// Appends the protocol header to `out`.
    pub fn start(login: Login<'a>, out: &mut BytesMut) -> Self {
        // The header with which a server refuses other versions is also the client's greeting.
        out.extend_from_slice(&REFUSAL);
        Self { login, step: Step::Start, agreed: Agreed::default() }
    }

    /// Returns the method that is due.
    pub fn step(&self) -> Step {
        self.step
    }

    /// Handles a frame of the broker and appends the reply to `out`. Returns the result once the
    /// vhost is open, which ends the handshake.
    ///
    /// # Errors
    /// Fails if the broker refuses the client or breaks the protocol. The step stays as it was.
    pub fn on_frame(
        &mut self,
        frame: Frame<'_>,
        out: &mut BytesMut,
    ) -> Result<Option<Agreed>, HandshakeError> {
        self.agreed.knows_links |=
            frame.kind == FrameKind::DESCRIPTION && self.step == Step::OpenOk;
        if matches!(frame.kind, FrameKind::HEARTBEAT | FrameKind::DESCRIPTION) {
            return Ok(None);
        }
        let method = (frame.kind == FrameKind::METHOD).then(|| decode_method(frame.payload));
        let Some(Ok(Method::Other(AMQPClass::Connection(method)))) = method else {
            return Err(HandshakeError::UnexpectedFrame);
        };
        match (self.step, method) {
            (_, AMQPMethod::Close(close)) => {
                put(out, AMQPMethod::CloseOk(connection::CloseOk {}));
                Err(HandshakeError::Closed { code: close.reply_code, text: close.reply_text })
            }
            (Step::Start, AMQPMethod::Start(start)) => self.log_in(start, out).map(|()| None),
            (Step::Tune, AMQPMethod::Tune(tune)) => self.open(&tune, out).map(|()| None),
            (Step::OpenOk, AMQPMethod::OpenOk(_)) => Ok(Some(std::mem::take(&mut self.agreed))),
            (Step::Start, _) => Err(HandshakeError::Expected("connection.start")),
            (Step::Tune, _) => Err(HandshakeError::Expected("connection.tune")),
            (Step::OpenOk, _) => Err(HandshakeError::Expected("connection.open-ok")),
        }
    }

    fn log_in(
        &mut self,
        start: connection::Start,
        out: &mut BytesMut,
    ) -> Result<(), HandshakeError> {
        let offered = String::from_utf8_lossy(start.mechanisms.as_bytes());
        let mechanism = match self.login.mechanisms {
            Mechanisms::Fixed(mechanism) => mechanism,
            Mechanisms::FirstOffered(wanted) => *wanted
                .iter()
                .find(|mechanism| offered.split(' ').any(|name| name == mechanism.name()))
                .ok_or_else(|| HandshakeError::NoMechanism(offered.to_string()))?,
        };
        let Login { user, password, .. } = self.login;
        let response = match mechanism {
            Mechanism::Plain => format!("\0{user}\0{password}").into_bytes(),
            Mechanism::AmqPlain => {
                Table(vec![("LOGIN".into(), user.into()), ("PASSWORD".into(), password.into())])
                    .to_bytes()
            }
            Mechanism::External => Vec::new(),
        };
        let start_ok = connection::StartOk {
            client_properties: (&self.login.properties).into(),
            mechanism: mechanism.name().into(),
            response: response.into(),
            locale: "en_US".into(),
        };
        put(out, AMQPMethod::StartOk(start_ok));
        self.agreed.server_properties = start.server_properties.into();
        self.step = Step::Tune;
        Ok(())
    }

    fn open(&mut self, tune: &connection::Tune, out: &mut BytesMut) -> Result<(), HandshakeError> {
        let Self { login, agreed, step } = self;
        let frame_max = match negotiate(login.frame_max, tune.frame_max) {
            0 => FRAME_BYTES_DEFAULT,
            size if size < FRAME_BYTES_MIN => return Err(HandshakeError::FrameTooSmall(size)),
            size => size,
        };
        let channel_max = negotiate(login.channel_max, tune.channel_max);
        let heartbeat = login.heartbeat_seconds.map_or(0, |ours| negotiate(ours, tune.heartbeat));
        put(out, AMQPMethod::TuneOk(connection::TuneOk { channel_max, frame_max, heartbeat }));
        put(out, AMQPMethod::Open(connection::Open { virtual_host: login.vhost.clone() }));
        (agreed.channel_max, agreed.frame_max) = (channel_max, frame_max);
        (agreed.heartbeat_seconds, *step) = (heartbeat, Step::OpenOk);
        Ok(())
    }
}

/// Returns the properties of a connection with this name, and with `extensions` beside the
/// capabilities that every client has.
pub fn client_properties<'a>(name: &str, extensions: impl IntoIterator<Item = &'a str>) -> Table {
    let capabilities = [
        "authentication_failure_close",
        "basic.nack",
        "connection.blocked",
        "consumer_cancel_notify",
        "publisher_confirms",
    ];
    let capabilities = capabilities.into_iter().chain(extensions);
    let capabilities = capabilities.map(|name| (name.to_owned(), true.into()));
    let mut properties = Table::new();
    properties.insert("product", "leveret");
    properties.insert("version", env!("CARGO_PKG_VERSION"));
    properties.insert("platform", "Rust");
    properties.insert("connection_name", name);
    properties.insert("capabilities", Table(capabilities.collect()));
    properties
}

/// Returns the lower of two limits, where 0 means no preference.
pub fn negotiate<T: Ord + Default + Copy>(ours: T, theirs: T) -> T {
    if ours.min(theirs) == T::default() { ours.max(theirs) } else { ours.min(theirs) }
}

fn put(out: &mut BytesMut, method: AMQPMethod) {
    put_method(out, 0, &AMQPClass::Connection(method));
}

#[cfg(test)]
mod tests {
    use super::*;
    use leveret_codec::Splitter;

    fn start(mechanisms: Mechanisms<'_>, heartbeat_seconds: Option<u16>) -> Handshake<'_> {
        let login = Login {
            user: "me",
            password: "secret",
            vhost: "v".into(),
            mechanisms,
            properties: client_properties("test", []),
            channel_max: 0,
            frame_max: 0,
            heartbeat_seconds,
        };
        Handshake::start(login, &mut BytesMut::new())
    }

    fn answer(
        handshake: &mut Handshake<'_>,
        method: AMQPMethod,
    ) -> Result<Option<Agreed>, HandshakeError> {
        let mut input = BytesMut::new();
        put(&mut input, method);
        let (frame, _) = Splitter::new(FRAME_BYTES_MIN).split(&input).unwrap().unwrap();
        handshake.on_frame(frame, &mut BytesMut::new())
    }

    fn offer(mechanisms: &str) -> AMQPMethod {
        AMQPMethod::Start(connection::Start { mechanisms: mechanisms.into(), ..Default::default() })
    }

    fn tune(frame_max: u32, heartbeat: u16) -> AMQPMethod {
        AMQPMethod::Tune(connection::Tune { channel_max: 7, frame_max, heartbeat })
    }

    #[test]
    fn limits_are_the_lower_of_those_that_are_set() {
        for (ours, theirs, expected) in [
            (None, (0, 60), (FRAME_BYTES_DEFAULT, 0)),
            (Some(0), (8192, 60), (8192, 60)),
            (Some(10), (1 << 20, 0), (1 << 20, 10)),
            (Some(10), (4096, 5), (4096, 5)),
        ] {
            let mut handshake = start(Mechanisms::Fixed(Mechanism::Plain), ours);
            answer(&mut handshake, offer("")).unwrap();
            answer(&mut handshake, tune(theirs.0, theirs.1)).unwrap();
            let open_ok = AMQPMethod::OpenOk(connection::OpenOk {});
            let agreed = answer(&mut handshake, open_ok).unwrap().unwrap();
            assert_eq!((agreed.frame_max, agreed.heartbeat_seconds), expected);
            assert_eq!((agreed.channel_max, agreed.knows_links), (7, false));
        }
    }

    #[test]
    fn unusable_answers_fail_and_keep_the_step() {
        let mut handshake = start(Mechanisms::FirstOffered(&[Mechanism::Plain]), None);
        let mut error = |method| answer(&mut handshake, method).err().map(|it| it.to_string());
        assert_eq!(error(tune(0, 0)).unwrap(), "expected connection.start");
        assert!(error(offer("AMQPLAIN")).unwrap().ends_with("mechanisms 'AMQPLAIN'"));
        assert_eq!(error(offer("AMQPLAIN PLAIN")), None);
        assert_eq!(error(tune(4095, 0)).unwrap(), "frame_max 4095 is below 4096");
        assert_eq!(handshake.step(), Step::Tune);
    }
}
