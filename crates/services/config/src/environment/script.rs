//! Evaluates `rabbitmq-env.conf`, a shell script, without a shell. Assignments with quotes and
//! variables are evaluated; other commands are only located.

use nom::branch::alt;
use nom::bytes::complete::{is_not, tag, take_till, take_while1};
use nom::character::complete::{anychar, char, one_of};
use nom::combinator::{cut, opt, recognize, value};
use nom::multi::{many0, many0_count, many1};
use nom::sequence::{delimited, preceded, terminated};
use nom::{IResult, Parser};

/// The maximum size of an expanded value in bytes, as in a process environment. A larger value is
/// an error.
const VALUE_BYTES_MAX: usize = 128 * 1024;

/// The statements of a script.
#[derive(Debug, Default)]
pub(super) struct Script {
    /// The assignments in order.
    pub(super) assignments: Vec<Assignment>,
    /// The lines that include another script.
    pub(super) sourcing: Vec<usize>,
    /// The lines of other commands.
    pub(super) commands: Vec<usize>,
}

/// An assignment to a variable.
#[derive(Debug)]
pub(super) struct Assignment {
    pub(super) name: String,
    pub(super) value: String,
    pub(super) line: usize,
    pub(super) certainty: Certainty,
}

/// How far an assignment can be evaluated without running commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Certainty {
    Known,
    /// The value lacks the output of a command.
    Partial,
    /// The assignment depends on a condition.
    Conditional,
}

/// A part of a word.
#[derive(Clone, Debug)]
enum Part<'a> {
    Text(&'a str),
    /// A variable and its default.
    Variable(&'a str, Option<&'a str>),
    /// A command substitution or an expansion with an operator.
    Command(&'a str),
}

/// Looks up a variable of the environment, or the output of a command that needs no shell.
pub(super) trait Lookup {
    fn variable(&self, name: &str) -> Option<String>;
    fn output(&self, command: &str) -> Option<String>;
}

/// Evaluates a script.
///
/// # Errors
/// Returns the line and the reason of a syntax error.
pub(super) fn evaluate(text: &str, lookup: &impl Lookup) -> Result<Script, (usize, &'static str)> {
    let mut script = Script::default();
    let mut rest = text;
    let mut line = 1;
    let mut depth = 0_usize;
    let mut is_chained = false;
    while !rest.is_empty() {
        let Ok((after, (words, end))) = statement(rest) else {
            return Err((line, "unterminated quote or substitution"));
        };
        let mut words = &words[..];
        while let [first, others @ ..] = words {
            match first[..] {
                [Part::Text("if" | "case" | "for" | "while" | "until" | "{")] => depth += 1,
                [Part::Text("fi" | "esac" | "done" | "}")] => depth = depth.saturating_sub(1),
                [Part::Text("then" | "else" | "elif" | "do" | "export" | "readonly")] => {}
                _ => break,
            }
            words = others;
        }
        let is_conditional = depth > 0 || is_chained;
        let is_export = |word: &Vec<Part<'_>>| matches!(word[..], [Part::Text(it)] if is_name(it));
        match words {
            [first, ..] if matches!(first[..], [Part::Text("." | "source")]) => {
                script.sourcing.push(line);
            }
            // `export NAME` changes no value.
            _ if words.iter().all(is_export) && rest.trim_start().starts_with("export") => {}
            _ if words.iter().all(|word| split_assignment(word).is_some()) => {
                for (name, parts) in words.iter().filter_map(|word| split_assignment(word)) {
                    let (value, mut certainty) = script.expand(&parts, lookup);
                    if value.len() > VALUE_BYTES_MAX {
                        return Err((line, "the value is too long"));
                    }
                    if is_conditional {
                        certainty = Certainty::Conditional;
                    }
                    let name = name.to_owned();
                    script.assignments.push(Assignment { name, value, line, certainty });
                }
            }
            _ => script.commands.push(line),
        }
        is_chained = matches!(end, Some("&&" | "||")) || (is_chained && words.is_empty());
        line += rest[..rest.len() - after.len()].matches('\n').count();
        rest = after;
    }
    script.commands.dedup();
    Ok(script)
}

impl Script {
    /// Expands a value. It stops growing soon after [`VALUE_BYTES_MAX`].
    fn expand(&self, parts: &[Part<'_>], lookup: &impl Lookup) -> (String, Certainty) {
        let mut text = String::new();
        let mut certainty = Certainty::Known;
        for part in parts {
            let known = match *part {
                Part::Text(literal) => Some(literal.to_owned()),
                Part::Command(command) => lookup.output(command.trim()),
                Part::Variable(name, default) => {
                    let own = self.assignments.iter().rfind(|earlier| earlier.name == name);
                    if own.is_some_and(|own| own.certainty != Certainty::Known) {
                        certainty = Certainty::Partial;
                    }
                    let set = own.map(|own| own.value.clone()).or_else(|| lookup.variable(name));
                    let default = default.unwrap_or_default().trim_matches(['"', '\'']);
                    let default = (!default.contains(['$', '`'])).then(|| default.to_owned());
                    set.filter(|set| !set.is_empty()).or(default)
                }
            };
            match known {
                Some(known) if text.len() <= VALUE_BYTES_MAX => text.push_str(&known),
                _ => certainty = Certainty::Partial,
            }
        }
        (text, certainty)
    }
}

/// Splits a word such as `NAME=VALUE` into the name and the parts of the value.
fn split_assignment<'a>(word: &[Part<'a>]) -> Option<(&'a str, Vec<Part<'a>>)> {
    let [Part::Text(first), rest @ ..] = word else { return None };
    let (name, start) = first.split_once('=').filter(|(name, _)| is_name(name))?;
    Some((name, [&[Part::Text(start)], rest].concat()))
}

fn is_name(text: &str) -> bool {
    matches!(name(text), Ok(("", _)))
}

/// The words of a statement and the separator after them.
type Statement<'a> = (Vec<Vec<Part<'a>>>, Option<&'a str>);

/// Parses a statement. It consumes input unless the input is empty.
fn statement(input: &str) -> IResult<&str, Statement<'_>> {
    let blank = || many0_count(alt((tag(" "), tag("\t"), tag("\\\n"))));
    let comment = preceded(char('#'), take_till(|letter| letter == '\n'));
    let separator = alt((tag("&&"), tag("||"), recognize(one_of("\n;&|()"))));
    let (rest, (_, words, _, end)) =
        (blank(), many0(terminated(word, blank())), opt(comment), opt(separator)).parse(input)?;
    Ok((rest, (words, end)))
}

fn word(input: &str) -> IResult<&str, Vec<Part<'_>>> {
    nom::combinator::not(char('#')).parse(input)?;
    let single = delimited(char('\''), take_till(|letter| letter == '\''), cut(char('\'')));
    let escaped = preceded(char('\\'), recognize(opt(anychar)));
    let part = alt((
        single.map(Part::Text),
        value(Part::Text(""), tag("\\\n")),
        escaped.map(Part::Text),
        expansion,
        is_not(" \t\n;&|()'\"\\$`").map(Part::Text),
    ));
    many1(alt((double_quoted, part.map(|part| vec![part])))).map(|all| all.concat()).parse(input)
}

fn double_quoted(input: &str) -> IResult<&str, Vec<Part<'_>>> {
    let part = alt((
        value(Part::Text(""), tag("\\\n")),
        preceded(char('\\'), recognize(one_of("\"\\$`"))).map(Part::Text),
        expansion,
        alt((is_not("\"\\$`"), tag("\\"))).map(Part::Text),
    ));
    delimited(char('"'), many0(part), cut(char('"'))).parse(input)
}

fn expansion(input: &str) -> IResult<&str, Part<'_>> {
    let until = |end: char| take_till(move |letter| letter == end);
    let default = preceded((opt(char(':')), one_of("-=")), until('}'));
    alt((
        preceded(tag("$("), cut(parenthesised)).map(Part::Command),
        delimited(char('`'), until('`'), cut(char('`'))).map(Part::Command),
        delimited(tag("${"), (name, opt(default)), char('}'))
            .map(|(name, default)| Part::Variable(name, default)),
        recognize((tag("${"), until('}'), cut(char('}')))).map(Part::Command),
        preceded(char('$'), name).map(|name| Part::Variable(name, None)),
        tag("$").map(Part::Text),
    ))
    .parse(input)
}

/// Parses the text up to the parenthesis that closes an open one, and drops that parenthesis.
fn parenthesised(input: &str) -> IResult<&str, &str> {
    let mut depth = 1_usize;
    let end = input.find(|letter| {
        depth = depth + usize::from(letter == '(') - usize::from(letter == ')');
        depth == 0
    });
    let (inside, rest) = input.split_at(end.unwrap_or(input.len()));
    value(inside, char(')')).parse(rest)
}

fn name(input: &str) -> IResult<&str, &str> {
    take_while1(|letter: char| letter.is_ascii_alphanumeric() || letter == '_').parse(input)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    struct Fixed;

    impl Lookup for Fixed {
        fn variable(&self, name: &str) -> Option<String> {
            (name == "SET").then(|| "outer".to_owned())
        }

        fn output(&self, command: &str) -> Option<String> {
            (command == "hostname").then(|| "host".to_owned())
        }
    }

    fn last(text: &str) -> (String, Certainty, usize) {
        let last = evaluate(text, &Fixed).unwrap().assignments.pop().unwrap();
        (last.value, last.certainty, last.line)
    }

    #[test]
    fn assignments_are_expanded_as_by_a_shell() {
        for (text, expected) in [
            ("export A=a#b # it's a comment", "a#b"),
            (r#"A='$SET "x"'"\"$SET\" \n"\ y"#, r#"$SET "x""outer" \n y"#),
            ("B=1; A=${B}$NONE-${NONE:-2}-${SET:-3}", "1-2-outer"),
            ("A=\"a \\\n b\n c\"", "a  b\n c"),
            ("A=r@$(hostname).`hostname`", "r@host.host"),
            ("if true; then B=1; fi\nA=$", "$"),
        ] {
            let (value, certainty, _) = last(text);
            assert_eq!((&*value, certainty), (expected, Certainty::Known), "{text}");
        }
    }

    #[test]
    fn commands_and_conditions_are_reported() {
        let partial = "P=$(erl -eval 'f(g())')\n\nA=\"-pa $P -x\"";
        assert_eq!(last(partial), ("-pa  -x".to_owned(), Certainty::Partial, 3));
        for text in ["if [ -f x ]\nthen\n A=1\nfi", "[ -f x ] &&\n A=1"] {
            assert_eq!(last(text).1, Certainty::Conditional, "{text}");
        }
        let script = evaluate("ulimit -n 9\nexport A\n. ./more\nB = 1", &Fixed).unwrap();
        assert_eq!((script.commands, script.sourcing), (vec![1, 4], vec![3]));
        assert_eq!(evaluate("\nA=\"open\n", &Fixed).unwrap_err().0, 2);
    }

    #[test]
    fn growth_of_a_value_is_bounded() {
        let text = format!("A=x\n{}", "A=$A$A\n".repeat(64));
        assert_eq!(evaluate(&text, &Fixed).unwrap_err().1, "the value is too long");
    }

    #[test]
    fn random_text_is_evaluated_without_a_panic_or_a_hang() {
        let pieces: Vec<&str> =
            "A= $ ( ) { } ` ' \" \\ # \n \t ; & é if fi :-".split(' ').collect();
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..5_000 {
            let n = random.random_range(0..16);
            let text: String =
                (0..n).map(|_| pieces[random.random_range(0..pieces.len())]).collect();
            if let Err((line, _)) = evaluate(&text, &Fixed) {
                assert!(line <= text.lines().count(), "{text:?}");
            }
        }
    }
}
