//! Reads the three IEEE 754 decimal types, in the encoding with a binary coefficient.

use std::fmt;

use crate::Value;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Decimal {
    is_negative: bool,
    magnitude: Magnitude,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Magnitude {
    Finite { coefficient: u128, exponent: i32 },
    Infinite,
    NotANumber,
}

impl Decimal {
    /// Returns `None` for a value of another type.
    pub(crate) fn of(value: Value<'_>) -> Option<Self> {
        let (bits, width, exponent_bits, bias): (u128, u32, u32, i32) = match value {
            Value::Decimal32(bytes) => (u32::from_be_bytes(bytes).into(), 32, 8, 101),
            Value::Decimal64(bytes) => (u64::from_be_bytes(bytes).into(), 64, 10, 398),
            Value::Decimal128(bytes) => (u128::from_be_bytes(bytes), 128, 14, 6176),
            _ => return None,
        };
        let field = |shift: u32, n_bits: u32| (bits >> shift) & ((1 << n_bits) - 1);
        let finite = |n_bits: u32, implied: u128| Magnitude::Finite {
            coefficient: (implied << n_bits) | field(0, n_bits),
            exponent: field(n_bits, exponent_bits) as i32 - bias,
        };
        let magnitude = match field(width - 6, 5) {
            0b11111 => Magnitude::NotANumber,
            0b11110 => Magnitude::Infinite,
            0b11000.. => finite(width - 3 - exponent_bits, 0b100),
            _ => finite(width - 1 - exponent_bits, 0),
        };
        Some(Self { is_negative: field(width - 1, 1) == 1, magnitude })
    }

    /// Returns the decimal places and the unscaled value, if a decimal of AMQP 0-9-1 can hold them.
    pub(crate) fn scaled(self) -> Option<(u8, i32)> {
        let Magnitude::Finite { coefficient, exponent } = self.magnitude else { return None };
        let value = i32::try_from(coefficient).ok()?;
        Some((u8::try_from(-exponent).ok()?, if self.is_negative { -value } else { value }))
    }
}

impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.is_negative { "-" } else { "" };
        match self.magnitude {
            Magnitude::Finite { coefficient, exponent: 0 } => write!(f, "{sign}{coefficient}"),
            Magnitude::Finite { coefficient, exponent: exponent @ -34..0 } => {
                let places = exponent.unsigned_abs();
                let unit = 10u128.pow(places);
                let width = places as usize;
                write!(f, "{sign}{}.{:0width$}", coefficient / unit, coefficient % unit)
            }
            Magnitude::Finite { coefficient, exponent } => {
                write!(f, "{sign}{coefficient}E{exponent}")
            }
            Magnitude::Infinite => write!(f, "{sign}Infinity"),
            Magnitude::NotANumber => f.write_str("NaN"),
        }
    }
}
