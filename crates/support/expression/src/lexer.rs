//! Cuts an expression into tokens, and resolves qualified and delimited names to fields.

use crate::error::{Error, quote};
use crate::field::{Field, Name, PROPERTIES, SYSTEM};
use crate::limits::{MAX_RULE_CHARS, MAX_STREAM_CHARS, MAX_STREAM_TOKENS};
use crate::tree::Syntax;
use crate::value::{OwnedValue, Value};

/// A symbol precedes its own prefixes.
const SYMBOLS: &[&str] =
    &["<>", "!=", "<=", ">=", "<", ">", "=", "+", "-", "*", "/", "%", "(", ")", ",", ";"];

pub(crate) struct Token<'a> {
    pub(crate) kind: Kind,
    /// The token as written, with any quotes, so that a quoted word never equals a keyword.
    pub(crate) source: &'a str,
    pub(crate) offset: usize,
}

pub(crate) enum Kind {
    /// A keyword, a function or a plain name.
    Word,
    Field(Field<'static>),
    Constant(OwnedValue),
    Parameter,
    Symbol,
    End,
}

/// Returns the tokens of `text`, of which the last is [`Kind::End`].
pub(crate) fn tokens(text: &str, syntax: Syntax) -> Result<Vec<Token<'_>>, Error> {
    let (max_chars, max_tokens) = match syntax {
        Syntax::Stream => (MAX_STREAM_CHARS, MAX_STREAM_TOKENS),
        Syntax::Rule => (MAX_RULE_CHARS, MAX_RULE_CHARS),
    };
    if text.chars().nth(max_chars).is_some() {
        return Err(Error::new(format!("the expression is longer than {max_chars} characters")));
    }
    let mut lexer = Lexer { rest: text, syntax };
    let mut tokens = Vec::new();
    loop {
        lexer.take_while(char::is_whitespace);
        let offset = text.len() - lexer.rest.len();
        let Some(first) = lexer.rest.chars().next() else {
            tokens.push(Token { kind: Kind::End, source: "", offset });
            return Ok(tokens);
        };
        if tokens.len() == max_tokens {
            let reason = format!("the expression has more than {max_tokens} tokens");
            return Err(Error::at(text, offset, reason));
        }
        let kind = lexer.token(first).map_err(|reason| Error::at(text, offset, reason))?;
        tokens.push(Token { kind, source: &text[offset..text.len() - lexer.rest.len()], offset });
    }
}

/// Returns the application property that `name` means in `syntax`.
pub(crate) fn application(name: String, syntax: Syntax) -> Field<'static> {
    Field::Application(match syntax {
        Syntax::Stream => Name::exact(name),
        Syntax::Rule => Name::any_case(name),
    })
}

struct Lexer<'a> {
    rest: &'a str,
    syntax: Syntax,
}

impl<'a> Lexer<'a> {
    fn token(&mut self, first: char) -> Result<Kind, String> {
        let constant = |value: Value<'_>| Kind::Constant(value.into());
        let is_stream = self.syntax == Syntax::Stream;
        match first {
            '\'' => Ok(constant(Value::Text(&self.quoted('\'', '\'')?))),
            '"' if is_stream => Ok(constant(Value::Text(&self.quoted('"', '"')?))),
            '"' | '[' => Ok(Kind::Field(application(self.name()?, self.syntax))),
            '0' if is_stream && self.eat("0x") => Ok(constant(Value::Binary(&self.binary()?))),
            '0'..='9' => self.number().map(constant),
            '.' if self.rest[1..].starts_with(is_digit) => self.number().map(constant),
            '@' if !is_stream && self.eat("@") => {
                self.take_while(is_word);
                Ok(Kind::Parameter)
            }
            _ if first.is_alphabetic() || first == '_' => self.word(),
            _ if SYMBOLS.iter().any(|symbol| self.eat(symbol)) => Ok(Kind::Symbol),
            _ => Err(format!(
                "unexpected {}; put a string in 'quotes' and an unusual name in [brackets]",
                quote(&first.to_string())
            )),
        }
    }

    fn word(&mut self) -> Result<Kind, String> {
        let word = self.take_while(is_word);
        if !self.eat(".") {
            return Ok(Kind::Word);
        }
        let name = self.name()?;
        match self.syntax {
            Syntax::Stream => stream_field(word, name),
            Syntax::Rule => rule_field(word, name),
        }
        .map(Kind::Field)
    }

    fn name(&mut self) -> Result<String, String> {
        let name = match self.rest.chars().next() {
            Some('[') => self.quoted('[', ']')?,
            Some('"') if self.syntax == Syntax::Rule => self.quoted('"', '"')?,
            Some(c) if is_word(c) => self.take_while(is_word).to_owned(),
            _ => return Err("expected a name after the `.`".into()),
        };
        if name.contains(|c: char| c.is_ascii_control()) {
            return Err("a name cannot contain a control character".into());
        }
        Ok(name)
    }

    /// Reads from `open` to `close`. A doubled `close` stands for itself, as does `[[` in a stream
    /// filter.
    fn quoted(&mut self, open: char, close: char) -> Result<String, String> {
        let mut content = String::new();
        let mut chars = self.rest[1..].chars();
        while let Some(c) = chars.next() {
            let is_special = c == close || (c == open && self.syntax == Syntax::Stream);
            if is_special && chars.as_str().starts_with(c) {
                chars.next();
            } else if c == close {
                self.rest = chars.as_str();
                return Ok(content);
            } else if is_special {
                return Err("write a `[` inside a name as `[[`".into());
            }
            content.push(c);
        }
        Err(format!("this `{open}` has no closing `{close}`"))
    }

    fn binary(&mut self) -> Result<Vec<u8>, String> {
        let digits = self.take_while(|c| c.is_ascii_hexdigit());
        let byte = |at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
        let bytes: Option<Vec<u8>> = (0..digits.len()).step_by(2).map(byte).collect();
        let bytes = bytes.filter(|bytes| !bytes.is_empty());
        bytes.ok_or_else(|| "expected pairs of hexadecimal digits after `0x`".into())
    }

    fn number(&mut self) -> Result<Value<'static>, String> {
        let start = self.rest;
        let whole = self.take_while(is_digit);
        if self.eat(".") {
            self.take_while(is_digit);
        }
        let has_exponent = ["E+", "E-", "E", "e+", "e-", "e"].iter().any(|mark| self.eat(mark));
        if has_exponent && self.take_while(is_digit).is_empty() {
            return Err("expected digits in the number's exponent".into());
        }
        let source = &start[..start.len() - self.rest.len()];
        let value = if source == whole {
            source.parse().map(Value::Int).or_else(|_| source.parse().map(Value::Uint)).ok()
        } else {
            source.parse().ok().filter(|x: &f64| x.is_finite()).map(Value::Float)
        };
        value.ok_or_else(|| format!("the number {} does not fit in 64 bits", quote(source)))
    }

    fn eat(&mut self, prefix: &str) -> bool {
        let Some(rest) = self.rest.strip_prefix(prefix) else { return false };
        self.rest = rest;
        true
    }

    fn take_while(&mut self, accepts: impl Fn(char) -> bool) -> &'a str {
        let end = self.rest.find(|c| !accepts(c)).unwrap_or(self.rest.len());
        let (taken, rest) = self.rest.split_at(end);
        self.rest = rest;
        taken
    }
}

fn is_digit(c: char) -> bool {
    c.is_ascii_digit()
}

fn is_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

fn stream_field(section: &str, name: String) -> Result<Field<'static>, String> {
    match section {
        "a" | "application_properties" => Ok(application(name, Syntax::Stream)),
        "h" | "header" if name == "priority" => Ok(Field::Priority),
        "h" | "header" => Err(unknown("header field", &name, "priority")),
        "p" | "properties" => Field::from_symbol(&name.replace('_', "-"))
            .ok_or_else(|| unknown("field", &name, &names(PROPERTIES).replace('-', "_"))),
        _ => Err(unknown_qualifier(section, "p, properties, a, application_properties, h, header")),
    }
}

fn rule_field(scope: &str, name: String) -> Result<Field<'static>, String> {
    if scope.eq_ignore_ascii_case("user") {
        Ok(application(name, Syntax::Rule))
    } else if scope.eq_ignore_ascii_case("sys") {
        let field = Field::from_system_name(&name);
        field.ok_or_else(|| unknown("system property", &name, &names(SYSTEM)))
    } else {
        Err(unknown_qualifier(scope, "sys, user"))
    }
}

fn names(table: &[(&str, Field<'_>)]) -> String {
    table.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", ")
}

fn unknown(kind: &str, name: &str, known: &str) -> String {
    format!("unknown {kind} {} (supported: {known})", quote(name))
}

fn unknown_qualifier(name: &str, known: &str) -> String {
    unknown("qualifier", name, known) + "; put a name that contains a dot in [brackets]"
}
