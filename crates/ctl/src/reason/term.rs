//! Parses the Erlang terms and JSON values that the management API quotes in its errors.

use nom::branch::alt;
use nom::bytes::complete::{tag, take_while1};
use nom::character::complete::{anychar, char, multispace0, none_of, u8 as byte};
use nom::combinator::{opt, recognize};
use nom::error::{Error, ErrorKind};
use nom::multi::{many0_count, separated_list0};
use nom::sequence::{delimited, preceded, separated_pair, terminated};
use nom::{IResult, Parser};

/// The maximum nesting of a term, which bounds the stack. A deeper term does not parse.
const DEPTH_MAX: usize = 16;

/// A term, or a JSON value.
#[derive(Debug, PartialEq)]
pub(super) enum Term {
    /// An atom or a number.
    Word(String),
    /// A string or a binary, with its escapes left in.
    Text(String),
    List(Vec<Self>),
    Tuple(Vec<Self>),
    Map(Vec<(Self, Self)>),
}

/// Parses the term at the start of `input`, and returns it after the remaining text.
pub(super) fn parse(input: &str) -> Option<(&str, Term)> {
    term(input, 0).ok()
}

fn term(input: &str, depth: usize) -> IResult<&str, Term> {
    if depth > DEPTH_MAX {
        return Err(nom::Err::Failure(Error::new(input, ErrorKind::TooLarge)));
    }
    let inner = move |input| term(input, depth + 1);
    let comma = || (char(','), multispace0);
    let items = |open, close| delimited(char(open), separated_list0(comma(), inner), char(close));
    let field = separated_pair(inner, tag(" => "), inner);
    // The key is not any term, so that a nested tuple is parsed only once.
    let member = (terminated(quoted, char(':')).map(|key| Term::Text(key.into())), inner);
    let word = take_while1(|c: char| c.is_ascii_alphanumeric() || "_-+.@".contains(c));
    alt((
        quoted.map(|text| Term::Text(text.into())),
        delimited(tag("<<"), binary, tag(">>")).map(Term::Text),
        items('[', ']').map(Term::List),
        delimited(tag("#{"), separated_list0(comma(), field), char('}')).map(Term::Map),
        delimited(char('{'), separated_list0(comma(), member), char('}')).map(Term::Map),
        items('{', '}').map(Term::Tuple),
        word.map(|word: &str| Term::Word(word.into())),
    ))
    .parse(input)
}

fn quoted(input: &str) -> IResult<&str, &str> {
    let character = alt((preceded(char('\\'), anychar), none_of("\"")));
    delimited(char('"'), recognize(many0_count(character)), char('"')).parse(input)
}

/// Parses the content of a binary: a string, or bytes in decimal.
fn binary(input: &str) -> IResult<&str, String> {
    let text = terminated(quoted, opt(tag("/utf8"))).map(str::to_owned);
    let bytes = separated_list0(char(','), byte);
    alt((text, bytes.map(|bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned())))
        .parse(input)
}
