//! Estimates the memory and the work of a pattern from its syntax tree, before it is compiled.
//!
//! The regex library compiles a *regular* pattern into one automaton, which matches in linear time.
//! A pattern with look-around, back references or atomic groups runs on a backtracking machine,
//! with an automaton for each regular part. The library limits each automaton by itself and counts
//! only backtracks, so their sum and the work between two backtracks are bounded here.

use super::Weight;
use crate::limits::{NAME_BYTES_MAX, REGEX_AUTOMATA_MAX, REGEX_STEPS_MAX, REGEX_TOTAL_BYTES_MAX};
use fancy_regex::Expr;
use std::num::Saturating;

type Count = Saturating<usize>;

const ZERO: Count = Saturating(0);
const ONE: Count = Saturating(1);
const NAME_LEN: Count = Saturating(NAME_BYTES_MAX);

/// The approximate compiled size of a state, such as a literal byte or an ASCII range.
const STATE_BYTES: usize = 32;
/// The approximate compiled size of a class that covers most of UTF-8, such as `.` or `[^a]`.
const UTF8_CLASS_BYTES: usize = 1024;
/// The approximate compiled size of a Unicode property, such as `\p{L}`.
const PROPERTY_BYTES: usize = 48 * 1024;

/// The approximate fixed size of an automaton, per unit of its weight.
const AUTOMATON_BYTES: usize = 1024;

/// The weight of an automaton with choices, whose cache of states grows with the names it sees.
const BRANCHING_WEIGHT: Count = Saturating(8);

/// The cost of one or more patterns.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cost {
    /// The compiled size of all automata.
    bytes: Count,
    /// The weighted number of automata.
    automata: Count,
    /// The most work between two backtracks on one name.
    steps: Count,
}

impl Cost {
    pub(super) fn of(pattern: &Expr) -> Self {
        let (automata, steps) = if is_regular(pattern) {
            (automaton_weight(pattern), ONE)
        } else {
            (automata(pattern), Work::of(pattern).total())
        };
        Self { bytes: bytes(pattern), automata, steps }
    }

    /// Returns the cost of both patterns.
    pub(super) fn plus(self, other: Self) -> Self {
        Self {
            bytes: self.bytes + other.bytes,
            automata: self.automata + other.automata,
            steps: self.steps + other.steps,
        }
    }

    pub(super) fn is_within_budget(self) -> bool {
        self.bytes.0 <= REGEX_TOTAL_BYTES_MAX
            && self.automata.0 <= REGEX_AUTOMATA_MAX
            && self.steps.0 <= REGEX_STEPS_MAX
    }

    /// Returns how many backtracks fit into `steps`.
    pub(super) fn backtracks_within(self, steps: usize) -> usize {
        steps / self.steps.0.max(1)
    }
}

/// Returns the weight of a pattern. That of one from release 0.1.0 may exceed the budget.
pub(super) fn weigh(pattern: &Expr) -> Weight {
    let cost = Cost::of(pattern);
    let bytes = cost.bytes.0.min(REGEX_TOTAL_BYTES_MAX);
    let states = if is_linear(pattern) { (bytes / STATE_BYTES) as u64 } else { Weight::BACKTRACKS };
    Weight {
        bytes: (bytes + cost.automata.0.min(REGEX_AUTOMATA_MAX) * AUTOMATON_BYTES) as u64,
        states,
    }
}

/// Returns whether each automaton of a pattern passes over the name once: the pattern is regular,
/// or has only regular look-arounds, which directly follow a leading `^`.
fn is_linear(pattern: &Expr) -> bool {
    let Expr::Concat(all) = pattern else { return is_regular(pattern) };
    let is_guard = |part: &&Expr| matches!(part, Expr::LookAround(child, _) if is_regular(child));
    match all.split_first() {
        Some((Expr::Assertion(fancy_regex::Assertion::StartText), rest)) => {
            rest.iter().skip_while(is_guard).all(is_regular)
        }
        _ => is_regular(pattern),
    }
}

fn children(expr: &Expr) -> Vec<&Expr> {
    expr.children_iter().collect()
}

fn sum(expr: &Expr, of: fn(&Expr) -> Count) -> Count {
    children(expr).into_iter().map(of).fold(ZERO, |sum, n| sum + n)
}

fn is_regular(expr: &Expr) -> bool {
    use fancy_regex::Assertion::{EndLine, EndText, StartLine, StartText};
    match expr {
        Expr::Empty | Expr::Any { .. } | Expr::Literal { .. } | Expr::Delegate { .. } => true,
        Expr::Assertion(at) => {
            matches!(at, StartText | EndText | StartLine { .. } | EndLine { .. })
        }
        Expr::Concat(_) | Expr::Alt(_) | Expr::Group(_) | Expr::Repeat { .. } => {
            children(expr).into_iter().all(is_regular)
        }
        _ => false,
    }
}

fn has_choices(expr: &Expr) -> bool {
    match expr {
        Expr::Alt(_) => true,
        Expr::Repeat { lo, hi, .. } if lo != hi => true,
        _ => children(expr).into_iter().any(has_choices),
    }
}

fn automaton_weight(expr: &Expr) -> Count {
    if has_choices(expr) { BRANCHING_WEIGHT } else { ONE }
}

/// Returns the weighted number of automata of a part that runs on the backtracking machine.
#[inline(never)]
fn automata(expr: &Expr) -> Count {
    match expr {
        Expr::Literal { casei: true, .. } | Expr::Delegate { .. } => ONE,
        Expr::LookAround(child, _) | Expr::AtomicGroup(child) if is_regular(child) => {
            // The alternatives of a look-behind can be compiled one by one.
            match (expr, &**child) {
                (Expr::LookAround(_, kind), Expr::Alt(_)) if is_behind(*kind) => {
                    sum(child, automaton_weight)
                }
                _ => automaton_weight(child),
            }
        }
        // The fixed parts at each end of a sequence form one automaton.
        Expr::Concat(all) => {
            let is_fixed = |part: &&Expr| is_regular(part) && !has_choices(part);
            let (start, rest) = all.split_at(all.iter().take_while(is_fixed).count());
            let end = rest.iter().rev().take_while(is_fixed).count();
            let (middle, end) = rest.split_at(rest.len() - end);
            let is_text = |part: &Expr| matches!(part, Expr::Literal { casei: false, .. });
            let ends = [start, end].into_iter().filter(|run| !run.iter().all(is_text)).count();
            middle.iter().map(automata).fold(Saturating(ends), |sum, n| sum + n)
        }
        // Inside a look-around or an atomic group, a regular branch is one automaton.
        Expr::LookAround(child, _) | Expr::AtomicGroup(child) => nested_automata(child),
        _ => sum(expr, automata),
    }
}

/// Like [`automata`], for a part whose regular pieces may also be compiled whole.
// rustc 1.100 would inline the two into each other without end in a release build.
#[inline(never)]
fn nested_automata(expr: &Expr) -> Count {
    if is_regular(expr) {
        return automata(expr).max(automaton_weight(expr));
    }
    sum(expr, nested_automata)
}

fn is_behind(kind: fancy_regex::LookAround) -> bool {
    matches!(kind, fancy_regex::LookAround::LookBehind | fancy_regex::LookAround::LookBehindNeg)
}

/// Returns the compiled size, with counted repetitions written out.
fn bytes(expr: &Expr) -> Count {
    match expr {
        Expr::Any { .. } => Saturating(UTF8_CLASS_BYTES),
        Expr::Literal { val, casei } => {
            Saturating(STATE_BYTES * val.len() * if *casei { 4 } else { 1 })
        }
        Expr::Delegate { inner, casei, .. } => Saturating(class_bytes(inner, *casei)),
        Expr::Repeat { child, lo, hi, .. } => {
            let copies = if *hi == usize::MAX { *lo } else { *lo.max(hi) };
            (bytes(child) + Saturating(STATE_BYTES)) * Saturating(copies.max(1))
        }
        _ => sum(expr, bytes) + Saturating(STATE_BYTES),
    }
}

fn class_bytes(class: &str, ignores_case: bool) -> usize {
    let mut bytes = STATE_BYTES * 2 + class.len() * 4;
    if class.contains('^') {
        bytes += UTF8_CLASS_BYTES;
    }
    let mut chars = class.chars();
    while let Some(c) = chars.next() {
        bytes += match c {
            '\\' if matches!(chars.next(), Some('p' | 'P' | 'w' | 'W')) => PROPERTY_BYTES,
            // Case folding visits every character of a range.
            '\u{2000}'.. if ignores_case => PROPERTY_BYTES,
            '\u{80}'.. => UTF8_CLASS_BYTES / 4,
            _ => 0,
        };
    }
    bytes
}

/// The most steps of one pass without a backtrack: `fixed`, and `per_char` for each character that
/// a loop consumes.
#[derive(Clone, Copy, Default)]
struct Work {
    fixed: Count,
    per_char: Count,
}

impl Work {
    fn of(expr: &Expr) -> Self {
        match expr {
            Expr::Repeat { child, lo, hi: usize::MAX, .. } => {
                let Self { fixed, per_char } = Self::of(child);
                Self { fixed: fixed * (Saturating(*lo) + ONE), per_char: per_char + fixed }
            }
            Expr::Repeat { child, lo, hi, .. } => {
                let Self { fixed, per_char } = Self::of(child);
                Self { fixed: fixed * Saturating(*lo.max(hi)) + ONE, per_char }
            }
            // A look-around consumes nothing, so each one can scan the whole name.
            Expr::LookAround(child, _) => {
                let total = Self::of(child).total();
                let fixed = if is_regular(child) { total.min(NAME_LEN) } else { total };
                Self { fixed: fixed + ONE, per_char: ZERO }
            }
            // Trying another alternative is a backtrack.
            Expr::Alt(all) => all.iter().map(Self::of).fold(Self::default(), |most, one| Self {
                fixed: most.fixed.max(one.fixed + ONE),
                per_char: most.per_char.max(one.per_char),
            }),
            _ => {
                let own = Self { fixed: ONE, per_char: ZERO };
                children(expr).into_iter().map(Self::of).fold(own, |sum, one| Self {
                    fixed: sum.fixed + one.fixed,
                    per_char: sum.per_char.max(one.per_char),
                })
            }
        }
    }

    fn total(self) -> Count {
        self.fixed + self.per_char * NAME_LEN
    }
}
