//! Fuzzes the parser and the evaluator of SQL filters and actions with partly corrupted text.

use leveret_expression::{Action, Condition, Context, Error, Field, Message, Value};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

use crate::run::Run;

/// Each `#` stands for another expression.
const FORMS: &str = "(#)|NOT #|-#|# AND #|# OR #|(# = #)|(# < #)|# + #|# - #|# * #|# / #|# % #|\
    (# IS NULL)|(# NOT IN (#, #))|(# LIKE #)|(# LIKE '%é_!%%' ESCAPE '!')|p(#)|EXISTS(p(#))";
const LEAVES: &str = "a|b|c|d|e|f|g|h|i|[j]|\"k\"|0|1|2.5|1.0E308|18446744073709551615|'%a_%'|''|\
    TRUE|NULL|NAN|INF|0xFF|UTC()|newid()|@x|p.subject|sys.Label|h.priority";

const VALUES: &[Value<'_>] = &[
    Value::Null,
    Value::Bool(false),
    Value::Int(i64::MIN),
    Value::Uint(u64::MAX),
    Value::Float(f64::NAN),
    Value::Text("éé%_"),
    Value::Binary(&[0xff]),
    Value::Timestamp(i64::MAX),
    Value::Uuid([0; 16]),
    Value::Other,
];

struct Extremes;

impl Message for Extremes {
    fn get(&self, field: &Field<'_>) -> Option<Value<'_>> {
        let Field::Application(name) = field else { return None };
        VALUES.get(usize::from(name.as_str().bytes().next()?.checked_sub(b'a')?)).copied()
    }
}

pub(crate) fn fuzz(run: &Run) {
    run.fuzz_parser(input, |input| check(&String::from_utf8_lossy(input)));
}

/// Generates an expression with a few corrupted bytes.
fn input(random: &mut StdRng) -> Vec<u8> {
    let depth = random.random_range(0..6);
    let mut bytes = expression(random, depth).into_bytes();
    for _ in 0..random.random_range(0..3) {
        let at = random.random_range(0..bytes.len());
        bytes[at] = random.random();
    }
    bytes
}

fn expression(random: &mut StdRng, depth: u32) -> String {
    let choices: Vec<&str> = if depth == 0 { LEAVES } else { FORMS }.split('|').collect();
    let form = choices.choose(random).expect("the lists are not empty");
    form.chars().map(|c| if c == '#' { expression(random, depth - 1) } else { c.into() }).collect()
}

/// Runs the text in every syntax, and returns whether one accepts it.
fn check(text: &str) -> bool {
    let (parameters, context) = ([("x", Value::Int(-1))], Context::default());
    let run = |parse: &dyn Fn(&str) -> Result<Condition, Error>| {
        let condition = parse(text)?;
        assert_eq!(Ok(&condition), parse(text).as_ref());
        if let Ok(opposite) = parse(&format!("NOT ({text})")) {
            assert!(
                !(condition.matches(&Extremes, context) && opposite.matches(&Extremes, context))
            );
        }
        Ok(())
    };
    let action = Action::parse(&format!("SET a = {text}; REMOVE b SET c = {text}"), &parameters);
    let results = [
        run(&Condition::stream_sql),
        run(&|text| Condition::rule_sql(text, &parameters)),
        action.map(|action| drop(action.evaluate(&Extremes, context))),
    ];
    for error in results.iter().filter_map(|result| result.as_ref().err()) {
        assert!(!error.to_string().contains(char::is_control), "{error}");
    }
    results.iter().any(Result::is_ok)
}
