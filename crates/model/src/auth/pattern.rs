//! Regular expressions in RabbitMQ's dialect (PCRE, unanchored). They are compiled once, within a
//! budget, and the work per match is bounded.

pub(crate) mod ascii;
mod cost;
mod dialect;
mod grammar;
mod syntax_error;
mod weight;

use crate::error::BrokerError;
use crate::limits::{FILTER_STEPS_MAX, PATTERN_BYTES_MAX, REGEX_BACKTRACK_MAX, REGEX_BYTES_MAX};
use cost::Cost;
use fancy_regex::{Expr, Regex, RegexBuilder};
use std::sync::Arc;
pub(crate) use weight::Weight;

pub(crate) use dialect::PatternText;
pub use dialect::{Dialect, Dialects};

/// A compiled pattern and its source.
#[derive(Clone, Debug)]
pub struct Pattern {
    source: Arc<str>,
    dialect: Dialect,
    matcher: Matcher,
}

#[derive(Clone, Debug)]
enum Matcher {
    /// `.*` and equivalent patterns, which need no search.
    Everything,
    /// The empty permission pattern.
    EmptyName,
    Regex(Arc<Regex>),
}

impl Pattern {
    /// The reason in the [`BrokerError::InvalidPattern`] of a pattern that exceeds the budget.
    pub const TOO_LARGE: &str = "regular expression is too large";

    /// Compiles a pattern as a user wrote it. `\w`, `\d`, `\s` and `\b` are ASCII.
    ///
    /// # Errors
    /// [`BrokerError::InvalidPattern`] if it is malformed or exceeds the budget.
    pub fn new(source: &str) -> Result<Self, BrokerError> {
        let text = PatternText::new(source, Dialect::Ascii);
        Self::check_budget(&text)?;
        Self::from_committed(&text)
    }

    /// Compiles a permission pattern. An empty pattern matches only the empty name.
    // rabbitmq: "" is ^$ in permissions
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn for_permission(source: &str) -> Result<Self, BrokerError> {
        if source.is_empty() {
            Ok(Self::empty_permission(Dialect::Ascii))
        } else {
            Self::new(source)
        }
    }

    /// Compiles the name filters of one request. Together they have the budget of one pattern, and
    /// take at most [`FILTER_STEPS_MAX`] steps on a name.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn filters(sources: &[String]) -> Result<Vec<Self>, BrokerError> {
        let mut total = Cost::default();
        let mut all = Vec::new();
        for source in sources {
            let text = PatternText::new(source, Dialect::Ascii);
            total = add_cost(total, &text)?;
            all.push(text);
        }
        let backtracks = total.backtracks_within(FILTER_STEPS_MAX).min(REGEX_BACKTRACK_MAX);
        all.iter().map(|text| Self::compile(text, backtracks)).collect()
    }

    /// Checks that a pattern is within the budget, without compiling it.
    pub(crate) fn check_budget(text: &PatternText) -> Result<(), BrokerError> {
        add_cost(Cost::default(), text).map(drop)
    }

    /// Estimates the memory and the work of a pattern, without compiling it.
    pub(crate) fn weigh(text: &PatternText) -> Weight {
        // A pattern that does not parse is never compiled.
        parse(text).map_or_else(|_| Weight::default(), |(_, tree)| cost::weigh(&tree))
    }

    /// Compiles the pattern of a committed command. This is a rule of Raft apply, so neither the
    /// patterns that it accepts nor the names that they match may change.
    pub(crate) fn from_committed(text: &PatternText) -> Result<Self, BrokerError> {
        Self::compile(text, REGEX_BACKTRACK_MAX)
    }

    /// Like [`Self::from_committed`], for a permission.
    pub(crate) fn from_committed_permission(text: &PatternText) -> Result<Self, BrokerError> {
        if text.regex.is_empty() {
            return Ok(Self::empty_permission(text.dialect));
        }
        Self::from_committed(text)
    }

    fn empty_permission(dialect: Dialect) -> Self {
        Self { source: "".into(), dialect, matcher: Matcher::EmptyName }
    }

    fn compile(text: &PatternText, backtracks_max: usize) -> Result<Self, BrokerError> {
        let matcher = match &*text.regex {
            ".*" | "^.*" | "^.*$" | ".*$" | "^" | "$" => Matcher::Everything,
            _ => Matcher::Regex(Arc::new(build(text, backtracks_max)?)),
        };
        Ok(Self { source: text.source.as_str().into(), dialect: text.dialect, matcher })
    }

    /// Returns the pattern as the user wrote it.
    #[must_use]
    pub fn source(&self) -> &Arc<str> {
        &self.source
    }

    /// Returns the dialect of [`Self::source`].
    #[doc(hidden)]
    #[must_use]
    pub fn dialect(&self) -> Dialect {
        self.dialect
    }

    /// Returns whether the pattern occurs in `text`. A search that exceeds the backtracking limit
    /// does not match.
    #[must_use]
    pub fn matches(&self, text: &str) -> bool {
        self.try_match(text).unwrap_or(false)
    }

    /// Like [`Self::matches`], but returns `None` if the search exceeds the backtracking limit.
    #[must_use]
    pub fn try_match(&self, text: &str) -> Option<bool> {
        match &self.matcher {
            Matcher::Everything => Some(true),
            Matcher::EmptyName => Some(text.is_empty()),
            Matcher::Regex(regex) => regex.is_match(text).ok(),
        }
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.source == other.source && self.dialect == other.dialect
    }
}

/// Adds the cost of a pattern to `before`, and fails if the sum exceeds the budget.
fn add_cost(before: Cost, text: &PatternText) -> Result<Cost, BrokerError> {
    let total = before.plus(Cost::of(&parse(text)?.1));
    if total.is_within_budget() { Ok(total) } else { Err(refusal(text, Pattern::TOO_LARGE)) }
}

/// Returns a valid pattern in the regex library's syntax, and its syntax tree.
fn parse(text: &PatternText) -> Result<(String, Expr), BrokerError> {
    if text.regex.len() > PATTERN_BYTES_MAX {
        return Err(refusal(text, Pattern::TOO_LARGE));
    }
    let regex = grammar::respell(&escape_pcre_literals(&text.regex)).into_owned();
    let tree = Expr::parse_tree(&regex).map_err(|error| malformed(text, &error.to_string()))?.expr;
    if !grammar::allows(&regex, &tree) {
        return Err(malformed(text, "unsupported syntax"));
    }
    Ok((regex, tree))
}

fn build(text: &PatternText, backtracks_max: usize) -> Result<Regex, BrokerError> {
    RegexBuilder::new(&parse(text)?.0)
        .backtrack_limit(backtracks_max)
        .delegate_size_limit(REGEX_BYTES_MAX)
        .delegate_dfa_size_limit(REGEX_BYTES_MAX)
        .build()
        .map_err(|error| match &error {
            fancy_regex::Error::CompileError(error) if exceeds_size_limit(error) => {
                refusal(text, Pattern::TOO_LARGE)
            }
            _ => malformed(text, &error.to_string()),
        })
}

fn exceeds_size_limit(error: &fancy_regex::CompileError) -> bool {
    matches!(error, fancy_regex::CompileError::InnerError(inner) if inner.size_limit().is_some())
}

/// Returns the error for a pattern that does not compile, in PCRE's words if they are known.
fn malformed(text: &PatternText, reason: &str) -> BrokerError {
    match syntax_error::diagnose(&text.source) {
        Some((reason, at)) => {
            let pattern = text.source.as_str().into();
            BrokerError::InvalidPattern { pattern, reason: reason.into(), at }
        }
        None => refusal(text, reason),
    }
}

/// Returns the error for a pattern. It quotes only the start of an overlong one.
fn refusal(text: &PatternText, reason: &str) -> BrokerError {
    let pattern: String = text.source.chars().take(PATTERN_BYTES_MAX).collect();
    BrokerError::InvalidPattern { pattern: pattern.into(), reason: reason.into(), at: 0 }
}

/// Escapes the characters that PCRE takes literally and the regex library does not: a brace that
/// starts no repetition, and a bracket inside a class.
fn escape_pcre_literals(source: &str) -> String {
    let mut out = String::with_capacity(source.len() + 8);
    let mut rest = source;
    let mut class: Option<usize> = None; // where the open class began in `out`
    while let Some(c) = rest.chars().next() {
        let after = rest.get(c.len_utf8()..).unwrap_or_default();
        match c {
            '\\' => {
                let escaped = after.chars().next();
                out.push('\\');
                out.extend(escaped);
                rest = after.get(escaped.map_or(0, char::len_utf8)..).unwrap_or_default();
                continue;
            }
            '[' if class.is_none() => class = Some(out.len()),
            '[' if !after.starts_with(':') => out.push('\\'),
            ']' if class.is_some_and(|start| !class_just_opened(&out, start)) => class = None,
            ']' if class.is_some() => out.push('\\'),
            '{' if class.is_none() && !starts_repetition(after) => out.push('\\'),
            '}' if class.is_none() && !out_ends_repetition(&out) => out.push('\\'),
            '&' | '~' | '-' if class.is_some() && after.starts_with(c) => out.push('\\'),
            _ => {}
        }
        out.push(c);
        rest = skip_named_class(c, class, after, &mut out);
    }
    out
}

/// Copies the rest of `[:alpha:]`, so that its bracket does not close the enclosing class.
fn skip_named_class<'a>(
    c: char,
    class: Option<usize>,
    after: &'a str,
    out: &mut String,
) -> &'a str {
    let inside = c == '[' && class.is_some() && after.starts_with(':');
    match after.find(":]") {
        Some(end) if inside => {
            let (name, rest) = after.split_at(end + 2);
            out.push_str(name);
            rest
        }
        _ => after,
    }
}

fn class_just_opened(out: &str, start: usize) -> bool {
    matches!(out.get(start..), Some("[" | "[^"))
}

/// Returns whether `after` begins with `n}`, `n,}` or `n,m}`.
fn starts_repetition(after: &str) -> bool {
    let Some((inside, _)) = after.split_once('}') else { return false };
    let (low, high) = inside.split_once(',').unwrap_or((inside, ""));
    let digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    !low.is_empty() && digits(low) && digits(high)
}

/// Returns whether `out` ends in a repetition that still lacks its closing brace.
fn out_ends_repetition(out: &str) -> bool {
    out.rsplit_once('{').is_some_and(|(before, inside)| {
        !before.ends_with('\\') && starts_repetition(&format!("{inside}}}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(pattern: &str, matching: &[&str], other: &[&str]) {
        let pattern = Pattern::new(pattern).unwrap();
        for name in matching {
            assert!(pattern.matches(name), "{pattern:?} should match {name}");
        }
        for name in other {
            assert!(!pattern.matches(name), "{pattern:?} should not match {name}");
        }
    }

    #[test]
    fn patterns_are_unanchored() {
        check("a", &["a", "bab"], &["b", "A", ""]);
        check("^a$", &["a"], &["ab", "ba"]);
        check("", &["", "a"], &[]);
        check(".*", &["", "a"], &[]);
        check("^amq\\.gen.*", &["amq.gen-x"], &["amqxgen"]);
    }

    #[test]
    fn look_around_and_back_references_work() {
        check("^(?!amq\\.).*", &["q", "amq"], &["amq.direct"]);
        check("^(a|b)\\1$", &["aa", "bb"], &["ab"]);
        check("^(?:(?!-local).)*$", &["q"], &["q-local"]);
    }

    #[test]
    fn pcre_literal_braces_and_brackets_match_literally() {
        check("^{client_id}$", &["{client_id}"], &["client_id"]);
        check("^a{b}$", &["a{b}"], &["ab"]);
        check("^a{2}$", &["aa"], &["a{2}"]);
        check("^a{2,}b{1,2}$", &["aaab"], &["ab"]);
        check("^[[]x$", &["[x"], &["x"]);
        check("^[]a]+$", &["]a"], &["[a"]);
        check("^[^]a]+$", &["b"], &["]"]);
        check("^[[:alpha:]]+$", &["ab"], &["1", ":"]);
        check("^[a&&b]+$", &["a&b"], &["c"]);
        check("^\\{x\\}$", &["{x}"], &["x"]);
    }

    #[test]
    fn an_empty_permission_matches_only_the_empty_name() {
        let pattern = Pattern::for_permission("").unwrap();
        assert!(pattern.matches(""));
        assert!(!pattern.matches("a"));
    }

    #[test]
    fn invalid_patterns_are_rejected() {
        let error = Pattern::new("(").unwrap_err();
        assert!(error.explain().starts_with("Invalid regular expression '(': "));
        assert!(Pattern::new(&"a".repeat(PATTERN_BYTES_MAX + 1)).is_err());
    }

    #[test]
    fn syntax_that_earlier_releases_refuse_is_refused_when_committed() {
        for source in [
            r"(a)\g<1>",
            r"(a|b(?1))",
            r"(?~a)",
            r"a(*FAIL)",
            r"a\R",
            r"\N",
            r"(?R)a",
            r"^*a",
            r"(?<=a+)b",
            r"(a)(?<=\1)",
            r"\2(a)(b)",
            r"(?<a-b>c)",
            r"(?<n>a)\1",
            r"a{2,1}",
            r"\p{Word}",
        ] {
            let text = PatternText::new(source, Dialect::Ascii);
            assert!(Pattern::from_committed(&text).is_err(), "{source}");
        }
    }

    #[test]
    fn unusual_syntax_that_earlier_releases_accept_is_accepted() {
        check(r"^a$|\0", &["a"], &["\0", "0", ""]);
        check(r"a\K?b", &["ab"], &["a"]);
        check(r"a{2,1}(?=b)|c", &["c"], &["b"]);
        check(r"\G+a", &["a"], &["ba"]);
        check(r"(?<=a|bb)c", &["ac", "bbc"], &["bc"]);
        check(r"^[(?R]\\N$", &[r"R\N"], &["R"]);
    }

    #[test]
    fn reference_to_the_enclosing_group_does_not_panic() {
        check(r"(?:(\1|a)b){2}", &["abab"], &["ab"]);
    }

    #[test]
    fn classes_and_word_boundaries_are_ascii() {
        check(r"^\w+$", &["a_Z9"], &["ü", "a-b"]);
        check(r"^\W$", &["ü", "-"], &["a"]);
        check(r"^\d\D\s\S$", &["1x y", "1٣\t\u{a0}"], &["٣x y", "1x\u{a0}y"]);
        check(r"^[^\w.]+$", &["ü-"], &["a", "."]);
        check(r"^[.-\d]+$", &["1.-"], &["A", ":"]);
        check(r"^[\w-.]+$", &["a-."], &["ü"]);
        check(r"\bq\b", &["q", "a.q-b", "üqü"], &["aq", "q_"]);
        check(r"\Bq", &["aq"], &["q", "üq"]);
    }

    #[test]
    fn other_escapes_have_their_pcre_meaning() {
        check(r"^a\hb\Z", &["a b", "a\tb\n"], &["a1b", "a bc"]);
        check(r"^\<\x{41}\p{Lu}\>$", &["<AÜ>"], &["AÜ", "<Aü>"]);
    }

    #[test]
    fn ordinary_patterns_are_within_the_budget() {
        let tenants: Vec<_> = (0..100).map(|n| format!(r"tenant-{n}\.[a-z]+")).collect();
        for (source, name) in [
            (r"^\w{1,64}$", "orders"),
            (r"^\w{1,255}\.\d{1,255}\S{0,255}$", "a.1"),
            (r"^[\w.-]{3,255}$", "a-b"),
            (r"^.{1,255}$", "ü"),
            (r"^[^.]{1,255}\.[^.]{1,255}$", "a.b"),
            (r"^(\w{1,64}\.){1,8}\w{1,64}$", "a.b"),
            (r"(?i)^(?!amq\.)(?=.*\d)(?=.*[a-z])[\w-]{2,128}\b", "A1"),
            (r"^(?:(?!.*-local).)*$", "q"),
            (r"^\p{L}{1,16}$", "ü"),
            (&format!(r"^(?!amq\.)({})$", tenants.join("|")), "tenant-99.q"),
        ] {
            let pattern = Pattern::new(source).unwrap();
            assert_eq!(&**pattern.source(), source);
            assert!(pattern.matches(name), "{source}");
            assert!(Pattern::filters(&[source.to_owned()]).unwrap()[0].matches(name), "{source}");
        }
    }

    fn is_too_large<T>(result: Result<T, BrokerError>) -> bool {
        matches!(result, Err(BrokerError::InvalidPattern { reason, .. }) if &*reason == Pattern::TOO_LARGE)
    }

    #[test]
    fn budget_covers_all_parts_of_a_pattern() {
        for source in [
            // Size.
            r"(?=\p{L}{15})".repeat(8),
            "(?=.{3000})(?=.{3000})".to_owned(),
            "((a{100}){100}){100}".to_owned(),
            ".{2000}".to_owned(),
            // Automata.
            "(?=[ab])".repeat(300),
            "(?=.*a)".repeat(40),
            format!("(?i){}(?=b)", "a?".repeat(300)),
            // Steps.
            "(?:(?!(?:(?!(?:(?!a).)*b).)*c).)*d".to_owned(),
            "(?:(?=.*a)(?=.*b)(?=.*c).){0,255}".to_owned(),
        ] {
            assert!(is_too_large(Pattern::new(&source)), "{source}");
        }
    }

    #[test]
    fn filters_of_a_request_share_one_budget() {
        let times = |n| Pattern::filters(&vec!["^a.{500}".to_owned(); n]);
        assert_eq!(times(4).unwrap().len(), 4);
        assert!(is_too_large(times(10)));
        assert!(is_too_large(Pattern::filters(&vec![String::new(); 1000])));
    }

    #[test]
    fn catastrophic_backtracking_is_bounded() {
        let pattern = Pattern::new("^(a|aa)+(?=b)$").unwrap();
        assert!(!pattern.matches(&"a".repeat(255)));
        assert_eq!(pattern.try_match(&"a".repeat(255)), None);
    }
}
