//! Comparison and arithmetic of two known values. Only a rule counts null as known.

use std::cmp::Ordering;

use crate::error::Fault;
use crate::tree::Syntax;
use crate::value::Value;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl Comparison {
    pub(crate) fn apply(
        self,
        left: Value<'_>,
        right: Value<'_>,
        syntax: Syntax,
    ) -> Result<bool, Fault> {
        let is_ordered = !matches!(self, Self::Equal | Self::NotEqual);
        let order = match (left, right) {
            (Value::Null, Value::Null) if !is_ordered => Ok(Some(Ordering::Equal)),
            (Value::Null, _) | (_, Value::Null) => Ok(None),
            (Value::Bool(_), _) if is_ordered => Err(Fault::Types),
            (Value::Uuid(_), _) if syntax == Syntax::Rule => {
                order(left, right.parse_uuid().unwrap_or(right))
            }
            (_, Value::Uuid(_)) if syntax == Syntax::Rule => {
                order(left.parse_uuid().unwrap_or(left), right)
            }
            _ => order(left, right),
        };
        let order = match syntax {
            Syntax::Stream => order.unwrap_or(None),
            Syntax::Rule => order?,
        };
        Ok(order.map_or(self == Self::NotEqual, |order| match self {
            Self::Equal => order.is_eq(),
            Self::NotEqual => order.is_ne(),
            Self::Less => order.is_lt(),
            Self::LessOrEqual => order.is_le(),
            Self::Greater => order.is_gt(),
            Self::GreaterOrEqual => order.is_ge(),
        }))
    }
}

/// Orders values of like types. The result is `None` if one is not a number (NaN).
fn order(left: Value<'_>, right: Value<'_>) -> Result<Option<Ordering>, Fault> {
    if let (Some(left), Some(right)) = (left.bytes(), right.bytes()) {
        return Ok(Some(left.cmp(right)));
    }
    if let (Value::Bool(left), Value::Bool(right)) = (left, right) {
        return Ok(Some(left.cmp(&right)));
    }
    let (x, y) = left.float().zip(right.float()).ok_or(Fault::Types)?;
    // Integers above 2^53 round to the same float as their neighbours.
    let exact = |value: Value<'_>| value.integer().unwrap_or(x as i128);
    Ok(x.partial_cmp(&y).map(|order| order.then_with(|| exact(left).cmp(&exact(right)))))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Arithmetic {
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
}

impl Arithmetic {
    pub(crate) fn apply(
        self,
        left: Value<'_>,
        right: Value<'_>,
        syntax: Syntax,
    ) -> Result<Value<'static>, Fault> {
        if left == Value::Null || right == Value::Null {
            return Ok(Value::Null);
        }
        let (x, y) = left.float().zip(right.float()).ok_or(Fault::Types)?;
        if y == 0.0 && matches!(self, Self::Divide | Self::Remainder) {
            return Err(Fault::DivisionByZero);
        }
        match (left.integer().zip(right.integer()), syntax) {
            (Some((m, n)), Syntax::Stream) if self == Self::Divide && m % n != 0 => {
                self.on_floats(x, y)
            }
            (Some((m, n)), Syntax::Stream) => {
                self.on_integers(m, n).map_or_else(|| self.on_floats(x, y), Ok)
            }
            (Some((m, n)), Syntax::Rule) => match self.on_integers(m, n) {
                Some(Value::Int(ms)) if self.shifts_time(left, right) => Ok(Value::Timestamp(ms)),
                result => result.ok_or(Fault::Overflow),
            },
            (None, Syntax::Stream) if self == Self::Remainder => Err(Fault::Types),
            (None, _) => self.on_floats(x, y),
        }
    }

    /// Returns `None` if the result does not fit in 64 bits.
    fn on_integers(self, m: i128, n: i128) -> Option<Value<'static>> {
        let result = match self {
            Self::Add => m + n,
            Self::Subtract => m - n,
            Self::Multiply => m.checked_mul(n)?,
            Self::Divide => m / n,
            Self::Remainder => m % n,
        };
        let signed = i64::try_from(result).map(Value::Int);
        signed.or_else(|_| u64::try_from(result).map(Value::Uint)).ok()
    }

    fn on_floats(self, x: f64, y: f64) -> Result<Value<'static>, Fault> {
        let result = match self {
            Self::Add => x + y,
            Self::Subtract => x - y,
            Self::Multiply => x * y,
            Self::Divide => x / y,
            Self::Remainder => x % y,
        };
        if result.is_infinite() && x.is_finite() && y.is_finite() {
            return Err(Fault::Overflow);
        }
        Ok(Value::Float(result))
    }

    /// Whether the operation moves a timestamp by a duration.
    fn shifts_time(self, left: Value<'_>, right: Value<'_>) -> bool {
        let is_time = |value| matches!(value, Value::Timestamp(_));
        match self {
            Self::Add => is_time(left) != is_time(right),
            Self::Subtract => is_time(left) && !is_time(right),
            _ => false,
        }
    }
}
