//! The errors that a client receives as ERROR frames. The messages are RabbitMQ's.

use leveret_codec::ReplyCode;
use leveret_frontend::{ConnectionEnd, ErrorReply, PublishError};
use leveret_model::BrokerError;

/// The result of handling a frame.
pub(crate) type Outcome<T = ()> = Result<T, Box<Fault>>;

/// The content of an ERROR frame, and its consequence.
#[derive(Debug)]
pub(crate) struct Fault {
    /// The header `message`.
    pub(crate) message: String,
    /// The body.
    pub(crate) detail: String,
    /// The receipt that the client will not get.
    pub(crate) receipt: Option<Vec<u8>>,
    /// The subscription that has ended.
    pub(crate) subscription: Option<String>,
    /// The reason for the log if the connection closes, and `None` if only the frame is refused.
    pub(crate) end: Option<ConnectionEnd>,
}

impl Fault {
    /// Refuses one frame, which has had no effect.
    // rabbitmq: the connection stays open, although the specification would close it
    pub(crate) fn refuse(message: &str, detail: impl Into<String>) -> Box<Self> {
        Box::new(Self {
            message: message.to_owned(),
            detail: detail.into(),
            receipt: None,
            subscription: None,
            end: None,
        })
    }

    /// Closes the connection.
    pub(crate) fn fatal(message: &str, detail: impl Into<String>) -> Box<Self> {
        Self::refuse(message, detail).into_fatal()
    }

    pub(crate) fn rejected() -> Box<Self> {
        let detail =
            "A queue or an exchange has refused the message, for example at its length limit";
        Self::fatal("Message rejected", detail)
    }

    pub(crate) fn missing_header(name: &str) -> Box<Self> {
        Self::refuse("Missing header", format!("The frame must include the '{name}' header"))
    }

    pub(crate) fn invalid_header(name: &str, expected: &str) -> Box<Self> {
        Self::refuse("Invalid header", format!("'{name}' must be {expected}"))
    }

    /// Returns whether the broker lacks a queue or an exchange.
    pub(crate) fn is_not_found(&self) -> bool {
        matches!(self.end, Some(ConnectionEnd::ByServer { code: ReplyCode::NOT_FOUND, .. }))
    }

    /// Makes the fault close the connection.
    pub(crate) fn into_fatal(mut self: Box<Self>) -> Box<Self> {
        if self.end.is_none() {
            let text = format!("{}: {}", self.message, self.detail);
            let ErrorReply { code, text } = ErrorReply::new(ReplyCode::PRECONDITION_FAILED, &text);
            self.end = Some(ConnectionEnd::ByServer { code, text });
        }
        self
    }

    /// Names the receipt of the frame that has failed, unless one is named already.
    pub(crate) fn of_receipt(mut self: Box<Self>, receipt: Option<&[u8]>) -> Box<Self> {
        self.receipt = self.receipt.take().or_else(|| receipt.map(<[u8]>::to_vec));
        self
    }
}

/// Every error of the broker closes the connection, which has only one channel.
impl From<ErrorReply> for Box<Fault> {
    fn from(ErrorReply { code, text }: ErrorReply) -> Self {
        let mut fault = Fault::refuse(&code.name().to_ascii_lowercase(), text.clone());
        fault.end = Some(ConnectionEnd::ByServer { code, text });
        fault
    }
}

impl From<BrokerError> for Box<Fault> {
    fn from(error: BrokerError) -> Self {
        ErrorReply::from(error).into()
    }
}

impl From<Box<PublishError>> for Box<Fault> {
    fn from(error: Box<PublishError>) -> Self {
        ErrorReply::from(error).into()
    }
}
