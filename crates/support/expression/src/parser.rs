//! Parses both syntaxes by recursive descent, with one method for each precedence.
//!
//! It does not use nom, because the limits and the errors are stated in tokens and nesting.

use crate::error::{Error, quote};
use crate::field::Field;
use crate::lexer::{self, Kind, Token};
use crate::like::Pattern;
use crate::limits::{MAX_DEPTH, MAX_STATEMENTS, MAX_VALUES_BYTES};
use crate::operators::{Arithmetic, Comparison};
use crate::tree::{Node, Reference, Syntax};
use crate::value::Value;

const KEYWORDS: &[&str] =
    &["AND", "OR", "NOT", "LIKE", "ESCAPE", "IN", "IS", "NULL", "TRUE", "FALSE", "EXISTS"];

/// The functions of AMQP's filter specification. RabbitMQ reserves all, and implements `UTC`.
const STREAM_FUNCTIONS: &[&str] = &["UTC", "DATE", "LOWER", "UPPER", "LEFT", "RIGHT", "SUBSTRING"];

const COMPARISONS: &[(&str, Comparison)] = &[
    ("=", Comparison::Equal),
    ("<>", Comparison::NotEqual),
    ("!=", Comparison::NotEqual),
    ("<", Comparison::Less),
    ("<=", Comparison::LessOrEqual),
    (">", Comparison::Greater),
    (">=", Comparison::GreaterOrEqual),
];
const SUMS: &[(&str, Arithmetic)] = &[("+", Arithmetic::Add), ("-", Arithmetic::Subtract)];
const PRODUCTS: &[(&str, Arithmetic)] =
    &[("*", Arithmetic::Multiply), ("/", Arithmetic::Divide), ("%", Arithmetic::Remainder)];

/// A field and its new value, or `None` to remove it.
pub(crate) type Statement = (Field<'static>, Option<Node>);

type Parsed = Result<Node, Error>;

pub(crate) struct Parser<'a> {
    text: &'a str,
    syntax: Syntax,
    parameters: &'a [(&'a str, Value<'a>)],
    tokens: Vec<Token<'a>>,
    next: usize,
    depth: usize,
    parameter_bytes: usize,
}

impl<'a> Parser<'a> {
    pub(crate) fn new(
        text: &'a str,
        syntax: Syntax,
        parameters: &'a [(&'a str, Value<'a>)],
    ) -> Result<Self, Error> {
        let tokens = lexer::tokens(text, syntax)?;
        Ok(Self { text, syntax, parameters, tokens, next: 0, depth: 0, parameter_bytes: 0 })
    }

    pub(crate) fn condition(mut self) -> Parsed {
        let node = self.or()?;
        if self.is_at_end() { Ok(node) } else { Err(self.expected("an operator or the end")) }
    }

    pub(crate) fn statements(mut self) -> Result<Vec<Statement>, Error> {
        let mut statements = Vec::new();
        while !self.is_at_end() {
            if statements.len() == MAX_STATEMENTS {
                let reason = format!("the action has more than {MAX_STATEMENTS} statements");
                return Err(self.error(self.next, reason));
            }
            statements.push(self.statement()?);
            self.eat(";");
            self.eat(",");
        }
        Ok(statements)
    }

    fn statement(&mut self) -> Result<Statement, Error> {
        let at = self.next + 1;
        if self.eat("SET") {
            let field = self.field("a property")?;
            if !field.is_writable() {
                return Err(self.error(at, "only the broker can set this system property"));
            }
            self.require("=")?;
            Ok((field, Some(self.sum()?)))
        } else if self.eat("REMOVE") {
            match self.field("a property")? {
                field @ Field::Application(_) => Ok((field, None)),
                _ => Err(self.error(at, "a system property cannot be removed")),
            }
        } else {
            Err(self.expected("`SET` or `REMOVE`"))
        }
    }

    fn or(&mut self) -> Parsed {
        let nodes = self.list("OR", Self::and)?;
        Ok(<[Node; 1]>::try_from(nodes).map_or_else(|nodes| Node::Any(nodes.into()), |[one]| one))
    }

    fn and(&mut self) -> Parsed {
        let nodes = self.list("AND", Self::not)?;
        Ok(<[Node; 1]>::try_from(nodes).map_or_else(|nodes| Node::All(nodes.into()), |[one]| one))
    }

    fn not(&mut self) -> Parsed {
        if self.eat("NOT") { Ok(Node::Not(self.nested(Self::not)?.into())) } else { self.test() }
    }

    fn test(&mut self) -> Parsed {
        let subject = self.sum()?;
        if let Some(comparison) = self.eat_one_of(COMPARISONS) {
            return Ok(Node::Compare(subject.into(), comparison, self.sum()?.into()));
        }
        let has_is = self.eat("IS");
        let has_not = self.eat("NOT");
        let node = if has_is {
            self.require("NULL")?;
            Node::IsNull(subject.into())
        } else if self.eat("IN") {
            self.require("(")?;
            let list = self.list(",", |parser| parser.nested(Self::sum))?;
            self.require(")")?;
            Node::In(subject.into(), list.into())
        } else if self.eat("LIKE") {
            self.like(subject.into())?
        } else if has_not {
            return Err(self.expected("`IN` or `LIKE`"));
        } else {
            subject
        };
        Ok(if has_not { Node::Not(node.into()) } else { node })
    }

    fn like(&mut self, subject: Box<Node>) -> Parsed {
        let at = self.next;
        let pattern = self.sum()?;
        let escape = if self.eat("ESCAPE") { Some(self.sum()?) } else { None };
        let is_constant = |node: &Node| matches!(node, Node::Constant(_));
        let is_stream = self.syntax == Syntax::Stream;
        if !(is_stream || is_constant(&pattern) && escape.iter().all(is_constant)) {
            let escape = escape.map(Box::new);
            return Ok(Node::ComputedLike { subject, pattern: pattern.into(), escape });
        }
        let text = self.string(at, &pattern)?;
        let escape = escape.as_ref().map(|escape| self.string(at, escape)).transpose()?;
        if is_stream && text.contains(|c: char| c.is_ascii_control()) {
            return Err(self.error(at, "a pattern cannot contain a control character"));
        }
        let pattern = Pattern::new(text, escape).map_err(|reason| self.error(at, reason))?;
        Ok(Node::Like(subject, pattern.into()))
    }

    fn string<'n>(&self, at: usize, node: &'n Node) -> Result<&'n str, Error> {
        if let Node::Constant(value) = node
            && let Value::Text(text) = value.as_value()
        {
            return Ok(text);
        }
        Err(self.error(at, "expected a string in quotes after `LIKE` and after `ESCAPE`"))
    }

    fn sum(&mut self) -> Parsed {
        self.chain(SUMS, |parser| parser.chain(PRODUCTS, Self::signed))
    }

    fn chain(&mut self, table: &[(&str, Arithmetic)], operand: fn(&mut Self) -> Parsed) -> Parsed {
        let first = operand(self)?;
        let mut steps = Vec::new();
        while let Some(operator) = self.eat_one_of(table) {
            steps.push((operator, operand(self)?));
        }
        Ok(if steps.is_empty() { first } else { Node::Calculate(first.into(), steps.into()) })
    }

    fn signed(&mut self) -> Parsed {
        let Some(sign) = self.eat_one_of(&[("+", 1), ("-", -1)]) else { return self.primary() };
        let step = (Arithmetic::Multiply, Node::constant(Value::Int(sign)));
        Ok(Node::Calculate(self.nested(Self::signed)?.into(), [step].into()))
    }

    fn primary(&mut self) -> Parsed {
        let words: &[_] = match self.syntax {
            Syntax::Stream => {
                &[("INF", Value::Float(f64::INFINITY)), ("NAN", Value::Float(f64::NAN))]
            }
            Syntax::Rule => &[("NULL", Value::Null)],
        };
        let truths = [("TRUE", Value::Bool(true)), ("FALSE", Value::Bool(false))];
        if let Some(value) = self.eat_one_of(&truths).or_else(|| self.eat_one_of(words)) {
            return Ok(Node::constant(value));
        }
        let node = match &self.tokens[self.next].kind {
            Kind::Constant(value) => Node::Constant(value.clone()),
            Kind::Parameter => self.parameter()?,
            _ => return self.group_or_name(),
        };
        self.next += 1;
        Ok(node)
    }

    fn group_or_name(&mut self) -> Parsed {
        let node = if self.eat("(") {
            self.nested(Self::or)?
        } else if self.eat_call("UTC", Syntax::Stream) {
            Node::Now
        } else if self.eat_call("newid", Syntax::Rule) {
            Node::NewId
        } else if self.eat_call("EXISTS", Syntax::Rule) {
            Node::Exists(self.reference("a property")?)
        } else {
            return self.reference("a value or a name").map(Node::Read);
        };
        self.require(")")?;
        Ok(node)
    }

    fn reference(&mut self, wanted: &str) -> Result<Reference, Error> {
        if self.eat_call("property", Syntax::Rule) || self.eat_call("p", Syntax::Rule) {
            let name = self.nested(Self::sum)?;
            self.require(")")?;
            return Ok(Reference::Computed(name.into()));
        }
        if self.is_at_call() {
            let known = match self.syntax {
                Syntax::Stream => "UTC",
                Syntax::Rule => "newid, property, p",
            };
            let name = quote(self.tokens[self.next].source);
            return Err(
                self.error(self.next, format!("unknown function {name} (supported: {known})"))
            );
        }
        self.field(wanted).map(Reference::Field)
    }

    fn field(&mut self, wanted: &str) -> Result<Field<'static>, Error> {
        let token = &self.tokens[self.next];
        let field = match &token.kind {
            Kind::Field(field) => field.clone(),
            Kind::Word if !self.is_reserved(token.source) => {
                lexer::application(token.source.to_owned(), self.syntax)
            }
            Kind::Word => {
                let word = token.source;
                let reason = format!(
                    "expected {wanted}, found the reserved word `{word}`; as a name, write [{word}]"
                );
                return Err(self.error(self.next, reason + self.hint()));
            }
            _ => return Err(self.expected(wanted)),
        };
        self.next += 1;
        Ok(field)
    }

    fn parameter(&mut self) -> Parsed {
        let source = self.tokens[self.next].source;
        let is_named = |name: &str| name.trim_start_matches('@').eq_ignore_ascii_case(&source[1..]);
        let Some((_, value)) = self.parameters.iter().find(|(name, _)| is_named(name)) else {
            let reason = format!("the parameter {} has no value", quote(source));
            return Err(self.error(self.next, reason));
        };
        self.parameter_bytes += value.heap_bytes();
        if self.parameter_bytes > MAX_VALUES_BYTES {
            let reason = format!("the parameters are longer than {MAX_VALUES_BYTES} bytes in all");
            return Err(self.error(self.next, reason));
        }
        Ok(Node::constant(*value))
    }

    fn list(&mut self, separator: &str, item: fn(&mut Self) -> Parsed) -> Result<Vec<Node>, Error> {
        let mut nodes = vec![item(self)?];
        while self.eat(separator) {
            nodes.push(item(self)?);
        }
        Ok(nodes)
    }

    /// Every cycle of the grammar passes through here.
    fn nested(&mut self, inner: fn(&mut Self) -> Parsed) -> Parsed {
        if self.depth == MAX_DEPTH {
            let reason = format!("the expression is nested more than {MAX_DEPTH} levels deep");
            return Err(self.error(self.next, reason));
        }
        self.depth += 1;
        let node = inner(self);
        self.depth -= 1;
        node
    }

    fn is_at_end(&self) -> bool {
        matches!(self.tokens[self.next].kind, Kind::End)
    }

    fn is_at_call(&self) -> bool {
        matches!(self.tokens[self.next].kind, Kind::Word)
            && self.tokens[self.next + 1].source == "("
    }

    fn is_reserved(&self, word: &str) -> bool {
        let is_in = |words: &[&str]| words.iter().any(|other| other.eq_ignore_ascii_case(word));
        is_in(KEYWORDS) || (self.syntax == Syntax::Stream && is_in(STREAM_FUNCTIONS))
    }

    fn eat(&mut self, wanted: &str) -> bool {
        let source = self.tokens[self.next].source;
        let is_next = match self.syntax {
            Syntax::Stream => source == wanted,
            Syntax::Rule => source.eq_ignore_ascii_case(wanted),
        };
        self.next += usize::from(is_next);
        is_next
    }

    fn eat_one_of<T: Copy>(&mut self, table: &[(&str, T)]) -> Option<T> {
        table.iter().find(|(source, _)| self.eat(source)).map(|(_, meaning)| *meaning)
    }

    /// Consumes the name and the `(` of a function that only `syntax` has.
    fn eat_call(&mut self, function: &str, syntax: Syntax) -> bool {
        self.syntax == syntax && self.is_at_call() && self.eat(function) && self.eat("(")
    }

    fn require(&mut self, wanted: &str) -> Result<(), Error> {
        if self.eat(wanted) { Ok(()) } else { Err(self.expected(&quote(wanted))) }
    }

    fn expected(&self, wanted: &str) -> Error {
        let found =
            if self.is_at_end() { "the end".into() } else { quote(self.tokens[self.next].source) };
        self.error(self.next, format!("expected {wanted}, found {found}{}", self.hint()))
    }

    /// Returns advice for the usual mistakes with a keyword of a stream filter.
    fn hint(&self) -> &'static str {
        let word = self.tokens[self.next].source;
        let is_keyword = |keyword: &&str| *keyword != word && keyword.eq_ignore_ascii_case(word);
        match self.syntax {
            Syntax::Stream if word == "NULL" => "; test for null with IS NULL",
            Syntax::Stream if KEYWORDS.iter().any(is_keyword) => "; keywords are upper case",
            _ => "",
        }
    }

    fn error(&self, token: usize, reason: impl Into<String>) -> Error {
        Error::at(self.text, self.tokens[token].offset, reason)
    }
}
