//! Validates a method payload with nom before amq-protocol parses it.
//!
//! amq-protocol has no nesting limit and a single error for all malformed input. The guard enforces
//! the limit, returns a specific error, and normalises tables that amq-protocol would read
//! differently from RabbitMQ.

use nom::Parser;
use nom::bytes::complete::take;
use nom::combinator::consumed;
use nom::number::complete::be_u16;

use crate::DecodeError;
use crate::parser::{ParseResult, long_bytes, parse_all, short_bytes};
use crate::string::key_text;
use crate::table::check_table;
use crate::table::view::{ArrayView, Field, TableView, ValueView};
use crate::table::writer::{ArrayWriter, TableWriter};

/// A validated piece of a method payload.
enum Piece<'a> {
    /// The ids or a field that is not a table, as encoded.
    Raw(&'a [u8]),
    /// A table that is well formed and within the depth limit, so it is safe to recurse into.
    Table(TableView<'a>),
}

/// Returns the fields of a method in order, one letter each: `o` an octet or up to eight bits, `w`
/// 16 bits, `l` 32 bits, `q` 64 bits, `s` short string, `S` long string, `t` table.
// spec: 1.2 - 1.8 the classes; rabbitmq: extensions
fn layout(class: u16, method: u16) -> Option<&'static [u8]> {
    let layout: &[u8] = match (class, method) {
        (10, 10) => b"ootSS",
        (10, 11) => b"tsSs",
        (10, 20 | 21) => b"S",
        (10, 30 | 31) => b"wlw",
        (10, 40) => b"sso",
        (10, 41 | 60) => b"s",
        (10, 50) => b"wsww",
        (10, 51 | 61 | 71) => b"",
        (10, 70) => b"Ss",
        (20, 10) => b"s",
        (20, 11) => b"S",
        (20, 20 | 21) => b"o",
        (20, 40) => b"wsww",
        (20, 41) => b"",
        (30, 10) => b"so",
        (30, 11) => b"w",
        (40, 10) => b"wssot",
        (40, 20) => b"wso",
        (40, 30 | 40) => b"wsssot",
        (40, 11 | 21 | 31 | 51) => b"",
        (50, 10) => b"wsot",
        (50, 11) => b"sll",
        (50, 20) => b"wsssot",
        (50, 30 | 40) => b"wso",
        (50, 31 | 41) => b"l",
        (50, 50) => b"wssst",
        (50, 21 | 51) => b"",
        (60, 10) => b"lwo",
        (60, 20) => b"wssot",
        (60, 21 | 31 | 72) => b"s",
        (60, 30) => b"so",
        (60, 40) => b"wsso",
        (60, 50) => b"wsss",
        (60, 60) => b"sqoss",
        (60, 70) => b"wso",
        (60, 71) => b"qossl",
        (60, 80 | 90 | 120) => b"qo",
        (60, 100 | 110) => b"o",
        (60, 11 | 111) => b"",
        (85, 10) => b"o",
        (85, 11) => b"",
        (90, 10 | 11 | 20 | 21 | 30 | 31) => b"",
        _ => return None,
    };
    Some(layout)
}

/// Validates a whole method payload. Returns `true` if a table has a duplicate or non-UTF-8 key.
pub(crate) fn check(payload: &[u8]) -> Result<bool, DecodeError> {
    let mut irregular_keys = false;
    for piece in parse_all(payload, method)? {
        if let Piece::Table(table) = piece {
            irregular_keys |= has_irregular_keys(table)?;
        }
    }
    Ok(irregular_keys)
}

/// Parses the class and method ids, then the fields of that method's [`layout`].
fn method(input: &[u8]) -> ParseResult<'_, Vec<Piece<'_>>> {
    let known = (be_u16, be_u16).map_res(|(class, method)| {
        layout(class, method).ok_or(DecodeError::UnknownMethod { class, method })
    });
    let (mut input, (ids, kinds)) = consumed(known).parse(input)?;
    let mut pieces = Vec::with_capacity(1 + kinds.len());
    pieces.push(Piece::Raw(ids));
    for kind in kinds {
        let (rest, piece) = field(input, *kind)?;
        pieces.push(piece);
        input = rest;
    }
    Ok((input, pieces))
}

/// Parses one field; `kind` is its letter in [`layout`].
fn field(input: &[u8], kind: u8) -> ParseResult<'_, Piece<'_>> {
    let fixed = |len: usize| take(len).map(Piece::Raw).parse(input);
    match kind {
        b'o' => fixed(1),
        b'w' => fixed(2),
        b'l' => fixed(4),
        b'q' => fixed(8),
        b's' => consumed(short_text).map(|(raw, _)| Piece::Raw(raw)).parse(input),
        b't' => table.map(Piece::Table).parse(input),
        _ => consumed(long_bytes).map(|(raw, _)| Piece::Raw(raw)).parse(input),
    }
}

fn short_text(input: &[u8]) -> ParseResult<'_, &str> {
    let utf8 = |bytes| str::from_utf8(bytes).map_err(|_| DecodeError::BadShortString);
    short_bytes.map_res(utf8).parse(input)
}

fn table(input: &[u8]) -> ParseResult<'_, TableView<'_>> {
    long_bytes.map_res(|bytes| check_table(bytes).map(|()| TableView::new(bytes))).parse(input)
}

/// Returns whether a validated table has a duplicate or non-UTF-8 key at any depth.
pub(crate) fn has_irregular_keys(table: TableView<'_>) -> Result<bool, DecodeError> {
    let mut keys = Vec::new();
    let mut found = false;
    for field in table.fields() {
        let field = field?;
        keys.push(field.key);
        found |= str::from_utf8(field.key).is_err() || value_has_irregular_keys(field.value)?;
    }
    keys.sort_unstable();
    Ok(found || keys.windows(2).any(|pair| matches!(pair, [a, b] if a == b)))
}

fn value_has_irregular_keys(value: ValueView<'_>) -> Result<bool, DecodeError> {
    match value {
        ValueView::Table(table) => has_irregular_keys(table),
        ValueView::Array(array) => {
            let mut found = false;
            for element in array.iter() {
                found |= value_has_irregular_keys(element?)?;
            }
            Ok(found)
        }
        _ => Ok(false),
    }
}

/// Returns the payload with later duplicates of a key removed and non-UTF-8 keys escaped, at every
/// depth. amq-protocol keeps the last duplicate and rejects such keys; RabbitMQ uses the first.
// rabbitmq: field tables
pub(super) fn normalise_keys(payload: &[u8]) -> Result<Vec<u8>, DecodeError> {
    let mut out = Vec::with_capacity(payload.len());
    for piece in parse_all(payload, method)? {
        match piece {
            Piece::Raw(bytes) => out.extend(bytes),
            Piece::Table(table) => {
                let mut normalised = Vec::new();
                copy_table(table, &mut TableWriter::new(&mut normalised))?;
                out.extend((normalised.len() as u32).to_be_bytes());
                out.extend(normalised);
            }
        }
    }
    Ok(out)
}

fn copy_table(table: TableView<'_>, out: &mut TableWriter<'_>) -> Result<(), DecodeError> {
    let fields = table.fields().collect::<Result<Vec<_>, _>>()?;
    let mut order: Vec<usize> = (0..fields.len()).collect();
    let key = |index: &usize| fields.get(*index).map(|field| field.key);
    order.sort_by_key(key);
    order.dedup_by_key(|index| key(index));
    order.sort_unstable();
    for Field { key, value, .. } in order.into_iter().filter_map(|index| fields.get(index)) {
        let key = key_text(key);
        let key = key.as_bytes();
        match value {
            ValueView::Table(inner) => out.table(key, |out| copy_table(*inner, out))?,
            ValueView::Array(inner) => out.array(key, |out| copy_array(*inner, out))?,
            _ => out.value(key, *value),
        }
    }
    Ok(())
}

fn copy_array(array: ArrayView<'_>, out: &mut ArrayWriter<'_>) -> Result<(), DecodeError> {
    for value in array.iter() {
        match value? {
            ValueView::Table(inner) => out.table(|out| copy_table(inner, out))?,
            ValueView::Array(inner) => out.array(|out| copy_array(inner, out))?,
            value => out.value(value),
        }
    }
    Ok(())
}
