//! Parses the Erlang terms in RabbitMQ's configuration, in its error texts and in the calls that
//! scripts pass to `eval`. Arguments, queries and errors are literals; files and calls may also
//! have the expressions of the module `expression`.

mod expression;
pub mod external;

use expression::{call, expression};
use nom::branch::alt;
use nom::bytes::complete::{tag, take_till, take_while, take_while_m_n, take_while1};
use nom::character::complete::{anychar, char, digit1, multispace1, none_of, one_of, satisfy};
use nom::combinator::{cut, eof, map_opt, opt, recognize, rest_len, value};
use nom::error::{Error, ErrorKind};
use nom::multi::{fold_many0, many0_count, many1, separated_list0};
use nom::sequence::{delimited, preceded, separated_pair, terminated};
use nom::{IResult, Parser};
use std::fmt::{self, Write as _};

/// The maximum nesting of lists, tuples and maps. It bounds the stack of the parser and of all code
/// that walks a term; a deeper term is an error.
const DEPTH_MAX: usize = 32;

/// An Erlang term. Its `Display` form parses to the same term.
#[derive(Clone, Debug, PartialEq)]
pub enum Term {
    Atom(String),
    String(String),
    /// Strings within a binary are encoded as UTF-8.
    Binary(Vec<u8>),
    Integer(i64),
    Float(f64),
    Tuple(Vec<Self>),
    List(Vec<Self>),
    Map(Vec<(Self, Self)>),
    /// The source of a fun or of an expression whose value is unknown. Only files have these.
    Code(String),
}

/// A syntax error. It quotes no input, which may contain passwords.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason} at line {line}, column {column}")]
pub struct SyntaxError {
    reason: &'static str,
    pub line: usize,
    column: usize,
}

/// A setting of a configuration file.
#[derive(Debug, PartialEq)]
pub struct Entry {
    pub application: String,
    pub name: String,
    pub value: Term,
    /// The line of the name, starting at 1.
    pub line: usize,
}

/// A call of a function.
#[derive(Debug, PartialEq)]
pub struct Call {
    /// The name, after `MODULE:` if the call has a module.
    pub function: String,
    pub arguments: Vec<Term>,
}

/// Parses one term, which may end with a full stop. `%` starts a comment.
pub fn parse(text: &str) -> Result<Term, SyntaxError> {
    whole(text, |input| term(input, 0))
}

/// Parses the term at the start of a text, and returns it after the remaining text.
pub fn parse_prefix(text: &str) -> Option<(&str, Term)> {
    term(text, 0).ok()
}

/// Parses one call, which may end with a full stop. Its arguments are expressions.
pub fn parse_call(text: &str) -> Result<Call, SyntaxError> {
    whole(text, |input| call(input, 0))
}

/// Parses one expression, which may end with a full stop.
pub fn parse_expression(text: &str) -> Result<Term, SyntaxError> {
    whole(text, |input| expression(input, 0))
}

/// Parses a configuration file, `[{Application, [{Name, Value}, ...]}, ...].`, or one that has only
/// comments.
pub fn parse_config(text: &str) -> Result<Vec<Entry>, SyntaxError> {
    if matches!(blank(text), Ok(("", ()))) {
        return Ok(Vec::new());
    }
    let settings = |input| list_of_pairs(input, |input| expression(input, 3));
    let applications = match whole(text, |input| list_of_pairs(input, settings)) {
        Ok(applications) => applications,
        Err(error) => {
            parse_expression(text)?;
            let reason = "expected [{Application, [{Name, Value}, ...]}, ...]";
            return Err(SyntaxError { reason, ..error });
        }
    };
    let mut entries = Vec::new();
    let mut counted = 0;
    let mut line = 1;
    for (_, application, settings) in applications {
        for (n_bytes_left, name, value) in settings {
            let offset = text.len() - n_bytes_left;
            line += text[counted..offset].matches('\n').count();
            counted = offset;
            entries.push(Entry { application: application.clone(), name, value, line });
        }
    }
    Ok(entries)
}

/// Parses a list of `{Atom, Value}`. Each pair comes with the length of the input from its atom on.
fn list_of_pairs<'a, T>(
    input: &'a str,
    value: impl Parser<&'a str, Output = T, Error = Error<&'a str>>,
) -> IResult<&'a str, Vec<(usize, String, T)>> {
    let atom = alt((quoted('\''), bare_atom.map(str::to_owned)));
    let inside = (preceded(blank, rest_len), atom, preceded(token(","), value));
    let pair = preceded(token("{"), cut(terminated(inside, token("}"))));
    preceded(blank, sequence("[", pair, "]")).parse(input)
}

/// Applies a parser to the whole text, which may end with a full stop.
fn whole<'a, T>(
    text: &'a str,
    parser: impl Parser<&'a str, Output = T, Error = Error<&'a str>>,
) -> Result<T, SyntaxError> {
    let (rest, kind) = match (parser, opt(token(".")), blank, eof).parse(text) {
        Ok((_, (parsed, ..))) => return Ok(parsed),
        Err(nom::Err::Error(error) | nom::Err::Failure(error)) => (error.input, error.code),
        Err(nom::Err::Incomplete(_)) => ("", ErrorKind::Eof),
    };
    let before = &text[..text.len() - rest.len()];
    Err(SyntaxError {
        reason: match kind {
            ErrorKind::TooLarge => "the Erlang term is nested too deeply",
            _ => "invalid Erlang term",
        },
        line: before.matches('\n').count() + 1,
        column: before.chars().rev().take_while(|letter| *letter != '\n').count() + 1,
    })
}

impl Term {
    /// Returns the text of an atom, a string or a UTF-8 binary.
    pub fn as_text(&self) -> Option<&str> {
        match self {
            Self::Atom(text) | Self::String(text) => Some(text),
            Self::Binary(bytes) => str::from_utf8(bytes).ok(),
            _ => None,
        }
    }

    /// Returns whether the term is or contains [`Term::Code`].
    pub fn has_code(&self) -> bool {
        match self {
            Self::Code(_) => true,
            Self::Tuple(items) | Self::List(items) => items.iter().any(Self::has_code),
            Self::Map(pairs) => pairs.iter().any(|(key, value)| key.has_code() || value.has_code()),
            _ => false,
        }
    }
}

fn term(input: &str, depth: usize) -> IResult<&str, Term> {
    literal(enter(input, depth)?.0, move |input| term(input, depth + 1))
}

/// Skips the blanks before a term, and fails if it is nested too deeply.
fn enter(input: &str, depth: usize) -> IResult<&str, ()> {
    let (input, ()) = blank(input)?;
    if depth > DEPTH_MAX {
        return Err(nom::Err::Failure(Error::new(input, ErrorKind::TooLarge)));
    }
    Ok((input, ()))
}

/// Parses a literal. `inner` parses the items of a list, a tuple or a map.
fn literal<'a>(
    input: &'a str,
    inner: impl Fn(&'a str) -> IResult<&'a str, Term> + Copy,
) -> IResult<&'a str, Term> {
    alt((
        sequence("[", inner, "]").map(Term::List),
        sequence("{", inner, "}").map(Term::Tuple),
        sequence("#{", separated_pair(inner, token("=>"), inner), "}").map(Term::Map),
        sequence("<<", segment, ">>").map(|segments| Term::Binary(segments.concat())),
        string.map(Term::String),
        quoted('\'').map(Term::Atom),
        bare_atom.map(|name| Term::Atom(name.to_owned())),
        float.map(Term::Float),
        integer.map(Term::Integer),
    ))
    .parse(input)
}

/// Parses comma-separated items between two tokens.
fn sequence<'a, T>(
    open: &'static str,
    item: impl Parser<&'a str, Output = T, Error = Error<&'a str>>,
    close: &'static str,
) -> impl Parser<&'a str, Output = Vec<T>, Error = Error<&'a str>> {
    preceded(tag(open), cut(terminated(separated_list0(token(","), item), token(close))))
}

fn token<'a>(text: &'static str) -> impl Parser<&'a str, Output = &'a str, Error = Error<&'a str>> {
    preceded(blank, tag(text))
}

fn blank(input: &str) -> IResult<&str, ()> {
    let comment = preceded(char('%'), take_till(|letter| letter == '\n'));
    value((), many0_count(alt((multispace1, comment)))).parse(input)
}

/// Parses a segment of a binary: a string, an integer with a size, or a byte.
fn segment(input: &str) -> IResult<&str, Vec<u8>> {
    let text = terminated(string, opt(token("/utf8"))).map(String::into_bytes);
    let byte = map_opt(integer, |number| Some(vec![u8::try_from(number).ok()?]));
    preceded(blank, alt((text, sized_integer, byte))).parse(input)
}

/// Parses a segment such as `5000:32/native`, which raw socket options have.
fn sized_integer(input: &str) -> IResult<&str, Vec<u8>> {
    let kinds = opt(preceded(token("/"), separated_list0(char('-'), preceded(blank, bare_atom))));
    let parts = (integer, preceded((token(":"), blank), integer), kinds);
    map_opt(parts, |(number, n_bits, kinds): (i64, i64, Option<Vec<&str>>)| {
        if n_bits % 8 != 0 {
            return None;
        }
        let n_bytes = usize::try_from(n_bits / 8).ok()?;
        let mut bytes = number.to_le_bytes().get(..n_bytes)?.to_vec();
        let mut is_big_endian = true;
        for kind in kinds.unwrap_or_default() {
            match kind {
                "little" => is_big_endian = false,
                "native" => is_big_endian = cfg!(target_endian = "big"),
                "big" | "integer" | "signed" | "unsigned" => {}
                _ => return None,
            }
        }
        if is_big_endian {
            bytes.reverse();
        }
        Some(bytes)
    })
    .parse(input)
}

/// Parses adjacent string literals, which form one string.
fn string(input: &str) -> IResult<&str, String> {
    many1(preceded(blank, quoted('"'))).map(|parts| parts.concat()).parse(input)
}

fn quoted<'a>(quote: char) -> impl Parser<&'a str, Output = String, Error = Error<&'a str>> {
    let plain = satisfy(move |letter| letter != quote && letter != '\\');
    let letter = alt((plain, preceded(char('\\'), cut(escape))));
    let text = fold_many0(letter, String::new, |mut text, letter| {
        text.push(letter);
        text
    });
    preceded(char(quote), cut(terminated(text, char(quote))))
}

/// Parses the part of an escape sequence after the backslash.
fn escape(input: &str) -> IResult<&str, char> {
    let code = |radix| move |digits: &str| char::from_u32(u32::from_str_radix(digits, radix).ok()?);
    let is_hex = |letter: char| letter.is_ascii_hexdigit();
    let hex =
        alt((delimited(char('{'), take_while1(is_hex), char('}')), take_while_m_n(2, 2, is_hex)));
    alt((
        map_opt(preceded(char('x'), hex), code(16)),
        map_opt(take_while_m_n(1, 3, |letter: char| letter.is_digit(8)), code(8)),
        map_opt(preceded(char('^'), anychar), |letter| char::from_u32(u32::from(letter) & 31)),
        none_of("x^").map(|letter| match letter {
            'b' => '\x08',
            'd' => '\x7f',
            'e' => '\x1b',
            'f' => '\x0c',
            'n' => '\n',
            'r' => '\r',
            's' => ' ',
            't' => '\t',
            'v' => '\x0b',
            other => other,
        }),
    ))
    .parse(input)
}

fn bare_atom(input: &str) -> IResult<&str, &str> {
    let rest = take_while(|letter: char| letter.is_ascii_alphanumeric() || "_@".contains(letter));
    recognize((satisfy(|letter| letter.is_ascii_lowercase()), rest)).parse(input)
}

fn float(input: &str) -> IResult<&str, f64> {
    let exponent = (one_of("eE"), opt(one_of("+-")), digit1);
    let text = recognize((opt(one_of("+-")), digit1, char('.'), digit1, opt(exponent)));
    map_opt(text, |text: &str| text.parse().ok().filter(|number: &f64| number.is_finite()))
        .parse(input)
}

/// Parses an integer such as `-5`, `1_000` or `16#ff`.
fn integer(input: &str) -> IResult<&str, i64> {
    let decimal = recognize((digit1, take_while(|it: char| it.is_ascii_digit() || it == '_')));
    let digits = take_while1(|letter: char| letter.is_ascii_alphanumeric() || letter == '_');
    let parts = (recognize(opt(one_of("+-"))), decimal, opt(preceded(char('#'), digits)));
    map_opt(parts, |(sign, first, digits): (&str, &str, Option<&str>)| {
        let (radix, digits) = match digits {
            Some(digits) => (first.parse().ok().filter(|it| (2..=36).contains(it))?, digits),
            None => (10, first),
        };
        i64::from_str_radix(&format!("{sign}{}", digits.replace('_', "")), radix).ok()
    })
    .parse(input)
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fn joined(items: impl Iterator<Item = impl ToString>) -> String {
            items.map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
        }
        match self {
            Self::Atom(name) if matches!(bare_atom(name), Ok(("", _))) => f.write_str(name),
            Self::Atom(name) => write_quoted(f, name, '\''),
            Self::String(text) => write_quoted(f, text, '"'),
            Self::Binary(bytes) => match str::from_utf8(bytes) {
                Ok(text) => write!(f, "<<{}>>", Self::String(text.to_owned())),
                Err(_) => write!(f, "<<{}>>", joined(bytes.iter())),
            },
            Self::Code(source) => f.write_str(source),
            Self::Integer(number) => write!(f, "{number}"),
            Self::Float(number) => write!(f, "{number:.17e}"),
            Self::Tuple(items) => write!(f, "{{{}}}", joined(items.iter())),
            Self::List(items) => write!(f, "[{}]", joined(items.iter())),
            Self::Map(pairs) => {
                let pairs = pairs.iter().map(|(key, value)| format!("{key} => {value}"));
                write!(f, "#{{{}}}", joined(pairs))
            }
        }
    }
}

fn write_quoted(f: &mut fmt::Formatter<'_>, text: &str, quote: char) -> fmt::Result {
    f.write_char(quote)?;
    for letter in text.chars() {
        match letter {
            _ if letter == quote || letter == '\\' => write!(f, "\\{letter}")?,
            _ if letter.is_control() => write!(f, "\\x{{{:x}}}", u32::from(letter))?,
            _ => f.write_char(letter)?,
        }
    }
    f.write_char(quote)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn literals_are_parsed() {
        for (text, printed) in [
            ("% c\n[ {a@b, 'A b'} , [] ] . % end", "[{a@b, 'A b'}, []]"),
            (r#""a\\b\"\x41\x{e9}\101\s" "c""#, r#""a\\b\"AéA c""#),
            (r#"{<<>>, <<"é"/utf8, 33>>, <<255>>}"#, r#"{<<"">>, <<"é!">>, <<255>>}"#),
            ("[-5, 1_000, 16#ff, 7].", "[-5, 1000, 255, 7]"),
            ("#{a => #{}, 1 => b}", "#{a => #{}, 1 => b}"),
        ] {
            let term = parse(text).unwrap();
            assert_eq!(term.to_string(), printed);
            assert_eq!(parse(printed).unwrap(), term);
        }
        assert_eq!(parse("1.5e3."), Ok(Term::Float(1500.0)));
    }

    #[test]
    fn integers_in_a_binary_may_have_a_size() {
        assert_eq!(parse("<<258:16, 1:32/unsigned-little, 7>>"), parse("<<1, 2, 1, 0, 0, 0, 7>>"));
        assert_eq!(parse("<<5000:32/native>>"), Ok(Term::Binary(5000_u32.to_ne_bytes().into())));
        for text in ["<<1:3>>", "<<1:128>>", "<<1:-8>>", "<<1:32/float>>"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn errors_give_the_position() {
        let error = parse("[a,\n {b c}]").unwrap_err();
        assert_eq!(error.to_string(), "invalid Erlang term at line 2, column 5");
        for text in ["", "Var", "[a,]", "\"open", "a b", "<<256>>", "1#0", "99999999999999999999"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn settings_of_a_file_have_their_lines() {
        let entries = parse_config("% c\n[{a, [{b, 1},\n {'c', [\n]}]}, {d, []},\n{e, [{f, 2}]}].");
        let found = entries.unwrap().into_iter().map(|it| (it.application + &it.name, it.line));
        assert_eq!(Vec::from_iter(found), [("ab".into(), 2), ("ac".into(), 3), ("ef".into(), 5)]);
        assert_eq!(parse_config("% nothing\n"), Ok(Vec::new()));
        for (text, reason) in [("[{a,\n [b]}].", "expected [{"), ("[{a,\n [{b, }]}].", "invalid")] {
            let error = parse_config(text).unwrap_err();
            assert!(error.line == 2 && error.reason.starts_with(reason), "{error}");
        }
    }

    #[test]
    fn prefix_leaves_the_rest_and_a_call_is_the_whole_text() {
        assert_eq!(parse_prefix("[1] is odd"), Some((" is odd", parse("[1]").unwrap())));
        assert_eq!(parse_prefix("[1 is odd"), None);
        let arguments = vec![Term::Binary(b"a".into()), Term::Integer(2)];
        let call = Call { function: "m:f".to_owned(), arguments };
        assert_eq!(parse_call(r#" m : f(list_to_binary("a"), 1 + 1)."#), Ok(call));
        assert!(parse_call("f(), g().").is_err() && parse_call("f").is_err());
    }

    #[test]
    fn nesting_is_bounded() {
        let nested = |depth| format!("{}a{}", "[".repeat(depth), "]".repeat(depth));
        assert!(parse(&nested(DEPTH_MAX)).is_ok());
        for depth in [DEPTH_MAX + 1, 1_000_000] {
            assert!(parse(&nested(depth)).unwrap_err().reason.contains("too deeply"));
        }
    }
}
