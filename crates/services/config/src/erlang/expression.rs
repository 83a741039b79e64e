//! Parses the expressions that RabbitMQ evaluates in `advanced.config`. Arithmetic, `++` and a few
//! pure functions are computed. Other calls and all funs become [`Term::Code`], and never run.

use super::Term::{self, Binary, Code, Float, Integer, List};
use super::{Call, bare_atom, blank, enter, escape, literal, quoted, sequence, string, token};
use nom::branch::alt;
use nom::bytes::complete::{tag, take_while1};
use nom::character::complete::{anychar, char, digit1, one_of};
use nom::combinator::{cut, opt, recognize, value, verify};
use nom::sequence::{delimited, preceded, terminated};
use nom::{IResult, Parser};

/// The binary operators, from the lowest precedence to the highest.
const OPERATORS: [&[&str]; 2] = [&["++", "+", "-", "bsl"], &["*", "/", "div", "rem"]];

/// The keywords besides `fun` that open a block, which `end` closes.
const BLOCKS: [&str; 5] = ["begin", "case", "if", "receive", "try"];

/// Parses an expression that is nested `depth` levels deep.
pub(super) fn expression(input: &str, depth: usize) -> IResult<&str, Term> {
    operation(enter(input, depth)?.0, depth, 0)
}

/// Parses operands that are joined by the operators of one level of [`OPERATORS`].
fn operation(input: &str, depth: usize, level: usize) -> IResult<&str, Term> {
    let (start, ()) = blank(input)?;
    let Some(operators) = OPERATORS.get(level) else { return operand(start, depth) };
    let (mut rest, first) = operation(start, depth, level + 1)?;
    let mut result = Some(first);
    let symbol = || alt((tag("++"), recognize(one_of("+-*/")), bare_atom));
    let operator = || preceded(blank, verify(symbol(), |it: &str| operators.contains(&it)));
    while let (after, Some(operator)) = opt(operator()).parse(rest)? {
        let right;
        (rest, right) = cut(|input| operation(input, depth, level + 1)).parse(after)?;
        result = result.and_then(|left| apply(left, operator, right));
    }
    Ok((rest, result.unwrap_or_else(|| Code(start[..start.len() - rest.len()].to_owned()))))
}

/// Computes an operation. Returns `None` for other operands, an overflow or a division by zero.
fn apply(left: Term, operator: &str, right: Term) -> Option<Term> {
    let float = |term: &Term| match term {
        Integer(number) => Some(*number as f64),
        Float(number) => Some(*number),
        _ => None,
    };
    Some(match (left, operator, right) {
        (Term::String(left), "++", Term::String(right)) => Term::String(left + &right),
        (List(mut left), "++", List(right)) => {
            left.extend(right);
            List(left)
        }
        (Integer(left), "+", Integer(right)) => Integer(left.checked_add(right)?),
        (Integer(left), "-", Integer(right)) => Integer(left.checked_sub(right)?),
        (Integer(left), "*", Integer(right)) => Integer(left.checked_mul(right)?),
        (Integer(left), "div", Integer(right)) => Integer(left.checked_div(right)?),
        (Integer(left), "rem", Integer(right)) => Integer(left.checked_rem(right)?),
        (Integer(left), "bsl", Integer(right)) => {
            Integer(left.checked_mul(2_i64.checked_pow(right.try_into().ok()?)?)?)
        }
        (left, _, right) => {
            let left = float(&left)?;
            let right = float(&right)?;
            let result = match operator {
                "+" => left + right,
                "-" => left - right,
                "*" => left * right,
                "/" => left / right,
                _ => return None,
            };
            Float(Some(result).filter(|number| number.is_finite())?)
        }
    })
}

/// Parses a call that is nested `depth` levels deep.
pub(super) fn call(input: &str, depth: usize) -> IResult<&str, Call> {
    let arguments = sequence("(", move |input| expression(input, depth + 1), ")");
    let (rest, (module, name, arguments)) =
        (opt(terminated(atom, token(":"))), atom, preceded(blank, arguments)).parse(input)?;
    let function = module.map_or_else(|| name.to_owned(), |module| format!("{module}:{name}"));
    Ok((rest, Call { function, arguments }))
}

fn operand(input: &str, depth: usize) -> IResult<&str, Term> {
    let inner = move |input| expression(input, depth + 1);
    alt((
        recognize(function).map(|source: &str| Code(source.to_owned())),
        (|input| call(input, depth)).map(evaluate),
        delimited(char('('), cut(inner), cut(token(")"))),
        character.map(|letter| Integer(u32::from(letter).into())),
        preceded((char('~'), opt(char('b'))), string).map(|text| Binary(text.into_bytes())),
        move |input| literal(input, inner),
    ))
    .parse(input)
}

/// Returns the result of a call, or the call itself without blanks and comments.
fn evaluate(Call { function, arguments }: Call) -> Term {
    let result = match (&*function, &arguments[..]) {
        ("timer:seconds", [Integer(n)]) => n.checked_mul(1000).map(Integer),
        ("timer:minutes", [Integer(n)]) => n.checked_mul(60_000).map(Integer),
        ("timer:hours", [Integer(n)]) => n.checked_mul(3_600_000).map(Integer),
        ("list_to_binary" | "erlang:list_to_binary", [Term::String(text)]) => {
            Some(Binary(text.clone().into_bytes()))
        }
        _ => None,
    };
    result.unwrap_or_else(|| {
        let arguments: Vec<String> = arguments.iter().map(Term::to_string).collect();
        Code(format!("{function}({})", arguments.join(", ")))
    })
}

/// Recognises `fun Module:Name/Arity`, or a fun with clauses up to its `end`.
fn function(input: &str) -> IResult<&str, ()> {
    let (mut rest, _) = verify(word, |word: &str| word == "fun").parse(input)?;
    if clause_head(rest).is_err() {
        return value((), (atom, token(":"), atom, token("/"), blank, digit1)).parse(rest);
    }
    let mut n_open = 1_usize;
    while n_open > 0 {
        let skipped = alt((
            value("", quoted('"')),
            value("", quoted('\'')),
            value("", character),
            word,
            value("", anychar),
        ));
        let found;
        (rest, found) = cut(preceded(blank, skipped)).parse(rest)?;
        if found == "end" {
            n_open -= 1;
        } else if BLOCKS.contains(&found) || (found == "fun" && clause_head(rest).is_ok()) {
            n_open += 1;
        }
    }
    Ok((rest, ()))
}

/// Recognises the start of a clause after `fun`, where the fun may have a name.
fn clause_head(input: &str) -> IResult<&str, ()> {
    value((), (blank, opt(word), token("("))).parse(input)
}

/// Recognises an atom, a variable, a keyword or a number.
fn word(input: &str) -> IResult<&str, &str> {
    take_while1(|letter: char| letter.is_alphanumeric() || "_@".contains(letter)).parse(input)
}

/// Returns an atom as it is written.
fn atom(input: &str) -> IResult<&str, &str> {
    preceded(blank, alt((bare_atom, recognize(quoted('\''))))).parse(input)
}

/// Parses a character such as `$a` or `$\n`.
fn character(input: &str) -> IResult<&str, char> {
    preceded(char('$'), alt((preceded(char('\\'), escape), anychar))).parse(input)
}

#[cfg(test)]
mod tests {
    use super::super::{DEPTH_MAX, parse, parse_expression};
    use super::*;

    #[test]
    fn constant_expressions_are_computed() {
        for (text, result) in [
            ("30 * 60 * 1000.", "1800000"),
            ("1 + 2 * 3 -4", "3"),
            ("(1 + 2) * % c\n 7 div 2 rem 6", "4"),
            ("{1 bsl 20, 1 / 2, 2 * 0.25}", "{1048576, 0.5, 0.5}"),
            (r#"["/etc" ++ "/ca.pem"] ++ [b]"#, r#"["/etc/ca.pem", b]"#),
            ("#{a => timer:minutes(2) + timer:seconds(1)}", "#{a => 121000}"),
            (r#"[list_to_binary("a"), ~"b", $a, $\n]"#, r#"[<<"a">>, <<"b">>, 97, 10]"#),
            ("[funny, 'fun', division]", "[funny, 'fun', division]"),
        ] {
            assert_eq!(parse_expression(text), parse(result), "{text}");
        }
        assert!(parse("1 + 2").is_err(), "arguments and queries are literals");
    }

    #[test]
    fn other_code_is_kept_as_text() {
        let call = parse_expression("m : f( https, % c\n [1+1] )");
        assert_eq!(call, Ok(Code("m:f(https, [2])".to_owned())));
        for text in [
            "fun m:f/3",
            "fun(_, {bad, _}, S) -> case S of 'end' -> \"end\"; $\" -> fun m:f/1 end % end\n end",
            "fun Loop(X) -> fun() -> Loop(X) end end",
            "1 div 0",
            "9223372036854775807 + 1",
            "[a] ++ f()",
        ] {
            let expected = List(vec![Code(text.to_owned()), Integer(1)]);
            assert_eq!(parse_expression(&format!("[{text}, 1]")), Ok(expected));
        }
        for text in ["fun() -> a", "1 +", "m:f(", "(1", "m:f", "X"] {
            assert!(parse_expression(text).is_err(), "{text}");
        }
    }

    #[test]
    fn nesting_of_expressions_is_bounded() {
        for open in ["(", "f(", "1 + ("] {
            let nested = |depth| format!("{}1{}", open.repeat(depth), ")".repeat(depth));
            assert!(parse_expression(&nested(DEPTH_MAX)).is_ok());
            assert!(parse_expression(&nested(100_000)).unwrap_err().reason.contains("too deeply"));
        }
    }
}
