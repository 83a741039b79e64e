//! Keeps the set of valid patterns the same across versions of the regex library.
//!
//! Every node compiles a committed pattern by itself, so a node of an earlier release must accept
//! exactly the same ones. The library's later additions, such as subroutine calls and look-behinds
//! of varying length, are also outside the cost estimate.

use fancy_regex::{Assertion, Expr, LookAround};
use std::borrow::Cow;

/// The letters that may follow a backslash.
const ESCAPES: &str = "aAbBdDefGhHkKnpPrsStuUvwWxz";

/// The characters of a group's flags.
const FLAGS: &str = "imsuUx-";

/// The Unicode properties that only the library's later versions know.
const LATER_PROPERTIES: [&str; 5] = ["alnum", "blank", "graph", "print", "word"];

/// A class without members.
const NOTHING: &str = r"[^\x00-\x{10FFFF}]";

/// Respells the valid forms that the library no longer parses: `\0`, which matches nothing, and a
/// repeated `\G` or `\K`.
pub(super) fn respell(regex: &str) -> Cow<'_, str> {
    let mut out = String::new();
    let mut copied = 0;
    for (at, is_in_class) in positions(regex) {
        let rest = &regex[at..];
        let (len, spelling) = match rest.as_bytes() {
            _ if is_in_class => continue,
            [b'\\', b'0', digits @ ..] => {
                let n_zeros = digits.iter().take_while(|digit| **digit == b'0').count();
                if digits.get(n_zeros).is_some_and(u8::is_ascii_digit) {
                    continue;
                }
                (2 + n_zeros, NOTHING.to_owned())
            }
            [b'\\', b'G' | b'K', b'*' | b'+' | b'?' | b'{', ..] => {
                (2, format!("(?:{}|{NOTHING})", &rest[..2]))
            }
            _ => continue,
        };
        out.push_str(&regex[copied..at]);
        out.push_str(&spelling);
        copied = at + len;
    }
    if copied == 0 { regex.into() } else { (out + &regex[copied..]).into() }
}

/// Returns whether a pattern, which the library has parsed as `tree`, is valid in every release.
pub(super) fn allows(regex: &str, tree: &Expr) -> bool {
    positions(regex).all(|(at, is_in_class)| allows_start(&regex[at..], is_in_class))
        && !mixes_names_and_numbers(regex)
        && allows_tree(tree, &mut 0)
        && (!contains(tree, is_reversed_range) || contains(tree, needs_backtracking))
}

/// Returns the offset of every character that is not escaped or in a comment, and whether it is in
/// a class.
fn positions(regex: &str) -> impl Iterator<Item = (usize, bool)> {
    let mut at = 0;
    let mut is_in_class = false;
    std::iter::from_fn(move || {
        let position = (at < regex.len()).then_some((at, is_in_class))?;
        at += super::ascii::token_len(&regex[at..], &mut is_in_class);
        Some(position)
    })
}

/// Returns whether a pattern has both a named group and a reference by number.
fn mixes_names_and_numbers(regex: &str) -> bool {
    let starts = || positions(regex).filter(|it| !it.1).map(|(at, _)| &regex.as_bytes()[at..]);
    let is_named = |rest: &[u8]| match rest {
        [b'(', b'?', b'<', b'=' | b'!', ..] => false,
        _ => rest.starts_with(b"(?<") || rest.starts_with(b"(?P<"),
    };
    starts().any(is_named) && starts().any(|rest| matches!(rest, [b'\\', b'1'..=b'9', ..]))
}

/// Checks the syntax that leaves no trace in the tree.
fn allows_start(rest: &str, is_in_class: bool) -> bool {
    let is_name = |text: &str| {
        let name = text.split('>').next().unwrap_or_default();
        name.chars().all(|c| c.is_alphanumeric() || c == '_')
    };
    match rest.as_bytes() {
        [b'\\', b'b' | b'B', b'{', ..] => is_in_class,
        [b'\\', b'p' | b'P', b'{', ..] => {
            let name = rest[3..].split('}').next().unwrap_or_default();
            !name.starts_with('^')
                && !LATER_PROPERTIES.iter().any(|it| it.eq_ignore_ascii_case(name))
        }
        [b'\\', letter, ..] if letter.is_ascii_alphabetic() => ESCAPES.contains(*letter as char),
        _ if is_in_class => true,
        [b'(', b'?', b'=' | b'!' | b'>' | b'(' | b'#', ..]
        | [b'(', b'?', b'<', b'=' | b'!', ..]
        | [b'(', b'?', b'P', b'=', ..] => true,
        [b'(', b'?', b'<', ..] => is_name(&rest[3..]),
        [b'(', b'?', b'P', b'<', ..] => is_name(&rest[4..]),
        [b'(', b'?', ..] => {
            let mut flags = rest[2..].chars().take_while(|c| !"():".contains(*c));
            flags.all(|c| FLAGS.contains(c) || c.is_ascii_whitespace())
        }
        _ => true,
    }
}

/// `n_groups` counts the groups that have been opened, to which a reference is limited.
fn allows_tree(expr: &Expr, n_groups: &mut usize) -> bool {
    use Assertion::{LeftWordHalfBoundary, RightWordHalfBoundary};
    let is_allowed = match expr {
        Expr::Group(_) => {
            *n_groups += 1;
            true
        }
        Expr::Backref { group, .. }
        | Expr::BackrefExistsCondition { group, relative_recursion_level: None } => {
            group <= n_groups
        }
        Expr::Repeat { child, .. } => !matches!(**child, Expr::Assertion(_) | Expr::LookAround(..)),
        Expr::LookAround(child, LookAround::LookBehind | LookAround::LookBehindNeg) => {
            match &**child {
                Expr::Alt(all) => all.iter().all(|one| fixed_len(one).is_some()),
                one => fixed_len(one).is_some(),
            }
        }
        Expr::Assertion(at) => !matches!(at, LeftWordHalfBoundary | RightWordHalfBoundary),
        Expr::Empty
        | Expr::Any { .. }
        | Expr::Literal { .. }
        | Expr::Delegate { .. }
        | Expr::Concat(_)
        | Expr::Alt(_)
        | Expr::LookAround(..)
        | Expr::AtomicGroup(_)
        | Expr::KeepOut
        | Expr::ContinueFromPreviousMatchEnd
        | Expr::Conditional { .. } => true,
        _ => false,
    };
    is_allowed && expr.children_iter().all(|child| allows_tree(child, n_groups))
}

fn contains(expr: &Expr, is_wanted: fn(&Expr) -> bool) -> bool {
    is_wanted(expr) || expr.children_iter().any(|child| contains(child, is_wanted))
}

/// Matches `{2,1}`, which earlier releases check only in a pattern that needs no backtracking.
fn is_reversed_range(expr: &Expr) -> bool {
    matches!(expr, Expr::Repeat { lo, hi, .. } if lo > hi)
}

fn needs_backtracking(expr: &Expr) -> bool {
    use Assertion::{NotWordBoundary, WordBoundary};
    matches!(
        expr,
        Expr::LookAround(..)
            | Expr::Backref { .. }
            | Expr::AtomicGroup(_)
            | Expr::KeepOut
            | Expr::ContinueFromPreviousMatchEnd
            | Expr::Conditional { .. }
            | Expr::Assertion(WordBoundary | NotWordBoundary)
    )
}

/// Returns the number of characters of every match, if they all have the same.
fn fixed_len(expr: &Expr) -> Option<usize> {
    match expr {
        Expr::Any { .. } | Expr::Delegate { .. } => Some(1),
        Expr::Literal { val, .. } => Some(val.chars().count()),
        Expr::Backref { .. } => None,
        Expr::LookAround(..) => Some(0),
        Expr::Repeat { child, lo, hi, .. } => {
            if lo == hi {
                fixed_len(child)?.checked_mul(*lo)
            } else {
                None
            }
        }
        Expr::Alt(all) => {
            let first = fixed_len(all.first()?)?;
            all[1..].iter().all(|one| fixed_len(one) == Some(first)).then_some(first)
        }
        Expr::Conditional { condition, true_branch, false_branch } => {
            let len = fixed_len(condition)?.checked_add(fixed_len(true_branch)?)?;
            (fixed_len(false_branch)? == len).then_some(len)
        }
        _ => expr.children_iter().try_fold(0, |sum, child| fixed_len(child)?.checked_add(sum)),
    }
}
