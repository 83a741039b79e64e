//! The frames of the SASL layer. Their `Debug` form shows credentials, so do not log them.

// spec: 5.3.3 security frame bodies

use crate::composite::{Field, Symbol, choice, composite};
use crate::error::Result;
use crate::frame::put_frame;
use crate::types::decode::expect_end;
use crate::{Buffer, FrameKind, Symbols};

choice! {
    /// The body of a SASL frame.
    Sasl {
        Mechanisms(SaslMechanisms),
        Init(SaslInit),
        Challenge(SaslChallenge),
        Response(SaslResponse),
        Outcome(SaslOutcome),
    }
}

impl<'a> Sasl<'a> {
    /// Decodes a frame's body.
    ///
    /// # Errors
    /// The body is malformed or of another type.
    pub fn decode(mut body: &'a [u8]) -> Result<Self> {
        let sasl = Self::take(&mut body)?;
        expect_end(body).map(|()| sasl)
    }

    /// Appends a frame.
    pub fn put(&self, out: &mut impl Buffer) {
        put_frame(out, FrameKind::Sasl, 0, &[], |out| self.write(out));
    }
}

composite! {
    /// The server's offer.
    SaslMechanisms<'a> = 0x40 {
        /// The mechanisms, the preferred one first.
        mechanisms: Symbols<'a>,
    }

    /// The client's choice.
    SaslInit<'a> = 0x41 {
        /// The mechanism.
        mechanism: &'a str as Symbol,
        /// The mechanism's first message.
        initial_response: Option<&'a [u8]>,
        /// The host that the client wants to reach.
        hostname: Option<&'a str>,
    }

    /// The server's request for more data.
    SaslChallenge<'a> = 0x42 {
        /// The mechanism's message.
        challenge: &'a [u8],
    }

    /// The client's answer to a challenge.
    SaslResponse<'a> = 0x43 {
        /// The mechanism's message.
        response: &'a [u8],
    }

    /// The result.
    SaslOutcome<'a> = 0x44 {
        /// One of this type's constants, such as [`SaslOutcome::OK`].
        code: u8,
        /// The mechanism's last message.
        additional_data: Option<&'a [u8]>,
    }
}

impl SaslOutcome<'_> {
    /// The client is authenticated.
    pub const OK: u8 = 0;
    /// The credentials are wrong.
    pub const AUTH: u8 = 1;
    /// The server has an error.
    pub const SYS: u8 = 2;
    /// The server has an error that will last.
    pub const SYS_PERM: u8 = 3;
    /// The server has an error that will pass.
    pub const SYS_TEMP: u8 = 4;
}

macro_rules! frames {
    ($($name:ident),*) => {$(
        impl $name<'_> {
            /// Appends a frame.
            pub fn put(&self, out: &mut impl Buffer) {
                Sasl::from(*self).put(out);
            }
        }
    )*};
}

frames!(SaslMechanisms, SaslInit, SaslChallenge, SaslResponse, SaslOutcome);
