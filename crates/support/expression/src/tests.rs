//! Tests of both syntaxes, the filters of pairs, the actions and every limit.

use proptest::prelude::*;

use crate::limits::*;
use crate::{Action, Condition, Context, Fault, Field, Message, Name, Value};

const CONTEXT: Context = Context { now_ms: 5000, random: 7 };
const PARAMETERS: &[(&str, Value<'_>)] =
    &[("@region", Value::Text("eu")), ("span", Value::Int(1000))];
const PROPERTIES: &[(&str, Value<'_>)] = &[
    ("n", Value::Int(7)),
    ("count", Value::Uint(3)),
    ("huge", Value::Uint(u64::MAX)),
    ("price", Value::Float(2.5)),
    ("region", Value::Text("eu")),
    ("key", Value::Text("REGION")),
    ("Größe", Value::Text("5%_ü")),
    ("odd [name]", Value::Text("it's")),
    ("amp", Value::Text("&x")),
    ("yes", Value::Bool(true)),
    ("nothing", Value::Null),
    ("raw", Value::Binary(&[0xff, 1])),
    ("list", Value::Other),
];

/// A message with fixed fields, and the given text in the property `text`.
struct Sample<'a>(&'a str);

impl Message for Sample<'_> {
    fn get(&self, field: &Field<'_>) -> Option<Value<'_>> {
        match field {
            Field::Subject => Some(Value::Text("order.created")),
            Field::UserId => Some(Value::Binary(b"ann")),
            Field::MessageId => Some(Value::Uuid([0x11; 16])),
            Field::CreationTime | Field::EnqueuedTime => Some(Value::Timestamp(4000)),
            Field::Application(name) if name.matches(b"text") => Some(Value::Text(self.0)),
            Field::Application(name) => {
                PROPERTIES.iter().find(|(key, _)| name.matches(key.as_bytes())).map(|it| it.1)
            }
            _ => None,
        }
    }
}

fn rule(text: &str) -> Result<Condition, crate::Error> {
    Condition::rule_sql(text, PARAMETERS)
}

fn named(name: &str) -> Field<'static> {
    Field::Application(Name::exact(name.to_owned()))
}

fn refusal<T: std::fmt::Debug>(result: Result<T, crate::Error>) -> String {
    result.unwrap_err().to_string()
}

/// Checks conditions that are true, false and unknown, each separated from the next by `|`.
fn check_truths(parse: fn(&str) -> Result<Condition, crate::Error>, tables: [&[&str]; 3]) {
    let matches = |text: &str| {
        let condition = parse(text).unwrap_or_else(|error| panic!("{text}: {error}"));
        condition.matches(&Sample(""), CONTEXT)
    };
    for (table, expected) in tables.iter().zip([(true, false), (false, true), (false, false)]) {
        for text in table.iter().flat_map(|row| row.split('|')) {
            assert_eq!((matches(text), matches(&format!("NOT ({text})"))), expected, "{text}");
        }
    }
}

#[test]
fn both_syntaxes_share_precedence_and_three_valued_logic() {
    let truths = [
        "1=1 | yes | n = 7.0 | n != 8 | n <> 8 | n >= 7 | n <= 7 | price < count | region > 'de'",
        "1 + 2 * 3 = 7 | (1 + 2) * 3 = 9 | 9 - 3 - 2 = 4 | -n % 4 = -3 | n - -1 = +8 | .5 = 5.E-1",
        "TRUE OR TRUE AND FALSE | NOT n = 8 AND yes | gone OR yes | n OR yes | yes <> FALSE",
        "gone IS NULL | nothing IS NULL | list IS NOT NULL | n IN ('a', 3 + 4) | n NOT IN (gone)",
        "huge > huge - 1 | huge > -1 | 9007199254740993 > 9007199254740992.0 | 1.5e3 = 1500",
        "-9223372036854775808 < 0 | region LIKE 'e_' | region NOT LIKE 'E%' | text LIKE '%%'",
        "Größe LIKE '5!%!__' ESCAPE '!' | Größe LIKE '%5__ü%' | '''' LIKE '_'",
    ];
    let falsehoods = ["gone AND FALSE | n IN (1, 2) | 'a' LIKE 'a%a' | n IS NULL | 'ab' LIKE 'a'"];
    let unknowns = [
        "gone | n | gone = gone | gone AND yes | gone OR FALSE | gone + 1 = 1",
        "gone IN (1) | gone LIKE '%' | raw LIKE '%' | +region = 'eu' | yes + 1 = 2",
        "n / 0 = 0 | n % 0 = 0 | price / 0.0 = 0 | 1.0E308 * 10 > 0 | region + 1 = 1",
    ];
    check_truths(Condition::stream_sql, [&truths, &falsehoods, &unknowns]);
    check_truths(rule, [&truths, &falsehoods, &unknowns]);
}

#[test]
fn stream_filter_follows_its_own_rules() {
    let truths = [
        "p.subject LIKE 'order.%' | properties.user_id = 'ann' | p.user_id = 0x616E6E",
        "p.user_id LIKE 'a%' | p.message_id = 0x11111111111111111111111111111111 | raw = 0xFF01",
        "h.priority = 4 | header.priority = 4 | a.n = application_properties.n | a.date IS NULL",
        "[odd [[name]]] = \"it's\" | p.creation_time = UTC() - 1000 | REGION IS NULL | n <> '7'",
        "n / 2 = 3.5 | huge * huge > huge | huge / 1 = huge | huge < INF | -INF < n | NAN <> NAN",
    ];
    let falsehoods = ["n = '7' | n < 'a' | yes > FALSE | list = list | NAN = NAN | NAN < 1"];
    let unknowns = [
        "price % 2 = 0.5 | region + 'x' = 'eux' | p.to = 'x' | p.to <> 'x' | p.to NOT IN ('x')",
        "nothing <> 1 | n LIKE '7' | p.message_id LIKE '1%' | p.to LIKE '%'",
    ];
    check_truths(Condition::stream_sql, [&truths, &falsehoods, &unknowns]);
}

#[test]
fn rule_follows_its_own_rules() {
    let truths = [
        "SYS.label like 'ord%' and User.N = 7 | GRÖßE is not null | \"odd [name]\" = 'it''s'",
        "user.[odd [name]]] = 'it''s' | exists(nothing) | EXISTS(p('n')) | date IS NULL",
        "property(key) = @Region | p('reg' + 'ion') + '-' + key = 'eu-REGION' | newid() <> newid()",
        "n / 2 = 3 | price % 2 = 0.5 | sys.EnqueuedTimeUtc + @span = 5000 | p(gone) IS NULL",
        "'eu-1' LIKE region + '%' | 'a%' LIKE 'a!%' ESCAPE '' + '!' | region LIKE @region",
    ];
    let falsehoods = ["1=0 | EXISTS(gone) | region = 'EU'"];
    let unknowns = ["n <> '7' | yes > false | region LIKE gone | region + gone = ''"];
    check_truths(rule, [&truths, &falsehoods, &unknowns]);
}

#[test]
fn null_and_unset_system_properties_are_values_in_a_rule() {
    let truths = [
        "sys.To <> 'x' | sys.To NOT IN ('x', 'y') | sys.To NOT LIKE '%' | sys.To = NULL",
        "sys.To IS NULL | EXISTS(sys.To) | nothing <> 1 | n <> NULL | nothing IN (1, NULL)",
        "sys.To = sys.ReplyTo | sys.To + 'x' = 'x' | nothing + 1 = NULL | nothing NOT IN (gone)",
    ];
    let falsehoods = ["sys.To = 'x' | n = NULL | sys.TimeToLive < 5 | NULL <= NULL | yes > NULL"];
    let unknowns = ["gone = NULL | gone <> sys.To | gone NOT IN (NULL) | nothing | gone + 1 <> 1"];
    check_truths(rule, [&truths, &falsehoods, &unknowns]);
}

#[test]
fn rule_converts_between_text_and_other_values() {
    let truths = [
        "sys.MessageId = '11111111-1111-1111-1111-111111111111' | sys.MessageId <> 'no UUID'",
        "'{11111111-1111-1111-1111-111111111111}' = sys.MessageId | sys.MessageId LIKE '%1-1%'",
        "sys.MessageId IN ('x', '11111111111111111111111111111111') | n LIKE '7' | yes LIKE 'True'",
        "price LIKE '2.5' | region + n = 'eu7' | n + 1 + region + 1 = '8eu1'",
    ];
    let falsehoods = [
        "sys.MessageId <> '11111111-1111-1111-1111-111111111111' | n LIKE '8%'",
        "sys.MessageId = '11111111-1111-1111-1111-11111111111A'",
        "sys.MessageId = '1111111-11111-1111-1111-111111111111'",
    ];
    check_truths(rule, [&truths, &falsehoods, &["list LIKE '%' | region + list = 'eu'"]]);
}

#[test]
fn fault_is_reported_only_when_the_result_is_unknown() {
    for (text, expected) in [
        ("n / 0 = 1", Err(Fault::DivisionByZero)),
        ("huge + 1 = 1", Err(Fault::Overflow)),
        ("huge * huge = 1", Err(Fault::Overflow)),
        ("n = 'a'", Err(Fault::Types)),
        ("p(1) = 1", Err(Fault::Types)),
        ("region LIKE 'a' ESCAPE region", Err(Fault::Pattern)),
        ("n / 0 = 1 OR yes", Ok(true)),
        ("n / 0 = 1 AND FALSE", Ok(false)),
        ("gone = 1", Ok(false)),
    ] {
        assert_eq!(rule(text).unwrap().evaluate(&Sample(""), CONTEXT), expected, "{text}");
    }
}

#[test]
fn invalid_stream_filter_is_refused_with_place_and_reason() {
    for (text, expected) in [
        ("", "1: expected a value or a name, found the end"),
        ("'é' = 1 and b", "9: expected an operator or the end, found `and`; keywords are upper"),
        ("a = true", "reserved word `true`; as a name, write [true]; keywords are upper case"),
        ("date = 1", "write [date]"),
        ("a = NULL", "test for null with IS NULL"),
        ("a = b = c", "7: expected an operator"),
        ("(a", "3: expected `)`"),
        ("a IN ()", "7: expected a value"),
        ("a NOT b", "expected `IN` or `LIKE`"),
        ("a IS 1", "expected `NULL`"),
        ("a = 'x", "5: this `'` has no closing `'`"),
        ("[a[b]", "as `[[`"),
        ("[a\n]", "control character"),
        ("a LIKE '\n'", "control character"),
        ("a LIKE b", "expected a string"),
        ("a LIKE 'x!' ESCAPE '!'", "ends with its escape"),
        ("a LIKE 'x' ESCAPE ''", "exactly one character"),
        ("p.colour", "unknown field `colour` (supported: message_id, "),
        ("h.ttl", "unknown header field"),
        ("m.x", "unknown qualifier `m`"),
        ("p.", "expected a name"),
        ("EXISTS(a)", "unknown function `EXISTS`"),
        ("0xABC", "pairs of hexadecimal"),
        ("1E", "exponent"),
        ("18446744073709551616", "does not fit"),
        ("1.0E999", "does not fit"),
        ("@a", "unexpected `@`"),
        ("\u{1b}", "unexpected `\\u{1b}`"),
    ] {
        let error = refusal(Condition::stream_sql(text));
        assert!(error.starts_with("at character ") && error.contains(expected), "{text}: {error}");
    }
}

#[test]
fn invalid_rule_is_refused() {
    let action = |text| refusal(Action::parse(text, &[]));
    for (error, expected) in [
        (refusal(rule("sys.Colour = 1")), "unknown system property `Colour`"),
        (refusal(rule("a = @other")), "the parameter `@other` has no value"),
        (refusal(rule("EXISTS(1)")), "expected a property"),
        (refusal(rule("UTC() > 1")), "unknown function"),
        (action("a = 1"), "expected `SET` or `REMOVE`"),
        (action("SET"), "expected a property"),
        (action("SET a 1"), "expected `=`"),
        (action("SET sys.SequenceNumber = 1"), "5: only the broker"),
        (action("REMOVE sys.Label"), "cannot be removed"),
    ] {
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn statements_see_earlier_changes() {
    let text = "set N = n + 1; SET m = n * 2 REMOVE Region, SET sys.Label = region SET price = 1; \
                SET count = count + 1; SET due = sys.EnqueuedTimeUtc + @span;";
    let action = Action::parse(text, PARAMETERS).unwrap();
    let changes = action.evaluate(&Sample(""), CONTEXT).unwrap();
    let changes: Vec<_> = changes
        .iter()
        .map(|change| (change.field.clone(), change.value.as_ref().map(|it| it.as_value())))
        .collect();
    let user = |name| Field::Application(Name::any_case(name));
    let expected = [
        (user("N"), Some(Value::Int(8))),
        (user("m"), Some(Value::Int(16))),
        (user("Region"), None),
        (Field::Subject, Some(Value::Null)),
        (user("price"), Some(Value::Float(1.0))),
        (user("count"), Some(Value::Uint(4))),
        (user("due"), Some(Value::Timestamp(5000))),
    ];
    assert_eq!(changes, expected);
}

#[test]
fn new_ids_differ_and_depend_only_on_the_context() {
    let action = Action::parse("SET a = newid() SET b = newid()", &[]).unwrap();
    let run = |random| action.evaluate(&Sample(""), Context { random, now_ms: 0 }).unwrap();
    assert_ne!(run(1)[0].value, run(1)[1].value);
    assert_ne!(run(1), run(2));
    assert_eq!(run(1), run(1));
}

#[test]
fn pairs_match_with_and_without_modifiers() {
    for (field, value, as_property, as_equality) in [
        (Field::from_symbol("subject").unwrap(), Value::Text("order.created"), true, true),
        (Field::Subject, Value::Text("&p:order"), true, false),
        (Field::Subject, Value::Text("&s:created"), true, false),
        (Field::Subject, Value::Text("&s:order"), false, false),
        (Field::Subject, Value::Null, true, false),
        (Field::To, Value::Null, true, true),
        (Field::To, Value::Text("&p:"), false, false),
        (Field::ContentType, Value::Text("&x"), false, false),
        (named("gone"), Value::Null, false, true),
        (named("nothing"), Value::Null, true, true),
        (named("amp"), Value::Text("&&x"), true, false),
        (named("amp"), Value::Binary(b"&x"), true, true),
        (named("count"), Value::Float(3.0), true, true),
        (named("count"), Value::Text("3"), false, false),
    ] {
        let pairs = [(named("n"), Value::Uint(7)), (field, value)];
        let results = [Condition::properties(pairs.clone()), Condition::equalities(pairs.clone())]
            .map(|condition| condition.unwrap().matches(&Sample(""), CONTEXT));
        assert_eq!(results, [as_property, as_equality], "{pairs:?}");
    }
    assert!(Condition::equalities([]).unwrap().matches(&Sample(""), CONTEXT));
}

#[test]
fn invalid_pairs_are_refused() {
    assert!(refusal(Condition::properties([])).contains("at least one"));
    for (field, value, expected) in [
        (Field::Subject, Value::Text("&x"), "expected `&p:`"),
        (Field::Subject, Value::Int(1), "a string or binary for `subject`"),
        (Field::CreationTime, Value::Text("1"), "a timestamp for `creation-time`"),
        (named("n"), Value::Other, "simple value for `n`"),
    ] {
        assert!(refusal(Condition::properties([(field, value)])).contains(expected), "{expected}");
    }
}

/// Checks that `build` accepts the size `limit`, and refuses the next with that number.
fn check_limit<T: std::fmt::Debug>(limit: usize, build: impl Fn(usize) -> Result<T, crate::Error>) {
    build(limit).unwrap();
    let error = refusal(build(limit + 1));
    assert!(error.contains(&format!("than {limit} ")), "{error}");
}

#[test]
fn each_limit_of_size_is_reached() {
    let stream = |text: String| Condition::stream_sql(&text);
    check_limit(MAX_STREAM_CHARS, |n| stream("é".repeat(n)));
    check_limit(MAX_RULE_CHARS, |n| rule(&"é".repeat(n)));
    check_limit(MAX_STREAM_TOKENS, |n| {
        stream("-".repeat(1 - n % 2) + &"a.b+".repeat((n - 1) / 2) + "1")
    });
    check_limit(MAX_STATEMENTS, |n| Action::parse(&"REMOVE a ".repeat(n), &[]));
    check_limit(MAX_WILDCARD_RUN_CHARS, |n| stream(format!("a LIKE '%{}%'", "_".repeat(n))));
    let pairs = |field, n| vec![(field, Value::Null); n];
    check_limit(MAX_PROPERTY_FIELDS, |n| {
        Condition::properties(
            [pairs(Field::To, MAX_PROPERTY_FIELDS), pairs(named("a"), n)].concat(),
        )
    });
    check_limit(MAX_EQUALITY_FIELDS, |n| Condition::equalities(pairs(Field::To, n)));
    check_limit(MAX_VALUES_BYTES, |n| Condition::equalities(pairs(named(&"a".repeat(n)), 1)));
    check_limit(MAX_VALUES_BYTES, |n| {
        let half = vec![0; n.div_ceil(2)];
        Condition::rule_sql("@a = @a", &[("a", Value::Binary(&half))])
    });
}

#[test]
fn each_limit_of_evaluation_is_reached() {
    for (text, limit, fault) in [
        ("SET a = text", MAX_RESULT_BYTES, Fault::TooLong),
        ("SET a = (text + text = '')", MAX_RESULT_BYTES / 2, Fault::TooLong),
        ("SET a = ('' LIKE text)", MAX_PATTERN_CHARS, Fault::Pattern),
    ] {
        let action = Action::parse(text, &[]).unwrap();
        let run = |n| action.evaluate(&Sample(&"x".repeat(n)), CONTEXT).err();
        assert_eq!((run(limit), run(limit + 1)), (None, Some(fault)), "{text}");
    }
}

#[test]
fn deepest_and_longest_expressions_fit_half_a_thread_stack() {
    let walk = |text: &str| {
        let condition = rule(text)?;
        assert!(condition == condition.clone() && condition.size_bytes() > text.len());
        Ok(condition.evaluate(&Sample(""), CONTEXT))
    };
    let run = move || {
        for (open, close) in [("NOT ", ""), ("-", ""), ("p(", ")"), ("a OR 1=1+1*(", ")")] {
            check_limit(MAX_DEPTH, |n| walk(&(open.repeat(n) + "1" + &close.repeat(n))));
        }
        assert_eq!(walk(&("1+".repeat(499) + "1=500")), Ok(Ok(true)));
    };
    std::thread::Builder::new().stack_size(1 << 20).spawn(run).unwrap().join().unwrap();
}

#[test]
fn like_finishes_on_a_large_property_that_almost_matches() {
    let subject = "a".repeat(1 << 18);
    for pattern in
        ["%a".repeat(2000), format!("%{}", "a".repeat(4000)), format!("%{}", "a_".repeat(31))]
    {
        let condition = Condition::stream_sql(&format!("text LIKE '{pattern}b%'")).unwrap();
        assert!(!condition.matches(&Sample(&subject), CONTEXT));
        assert!(condition.matches(&Sample(&format!("{subject}b")), CONTEXT));
    }
}

#[test]
fn parsed_forms_are_shareable_and_count_their_constants() {
    fn shareable<T: Send + Sync>(value: T) -> T {
        value
    }
    let sizes = |text: &str| {
        let condition = shareable(rule(&format!("a IN ('{text}')")).unwrap());
        let action = shareable(Action::parse(&format!("SET a = '{text}'"), &[]).unwrap());
        [condition.size_bytes(), action.size_bytes()]
    };
    assert_eq!(sizes("12345"), sizes("").map(|size| size + 5));
}

/// `LIKE` by its definition, in exponential time.
fn slow_like(pattern: &[char], subject: &[char]) -> bool {
    match (pattern, subject) {
        (['%', rest @ ..], _) => (0..=subject.len()).any(|n| slow_like(rest, &subject[n..])),
        ([p, rest @ ..], [c, tail @ ..]) => (*p == '_' || p == c) && slow_like(rest, tail),
        _ => pattern.is_empty() && subject.is_empty(),
    }
}

proptest! {
    #[test]
    fn like_agrees_with_its_definition(pattern in "[aé%%_]{0,7}", subject in "[aé]{0,8}") {
        let chars = |text: &str| text.chars().collect::<Vec<_>>();
        let condition = Condition::stream_sql(&format!("text LIKE '{pattern}'")).unwrap();
        let expected = slow_like(&chars(&pattern), &chars(&subject));
        prop_assert_eq!(condition.matches(&Sample(&subject), CONTEXT), expected);
    }

    #[test]
    fn arbitrary_text_is_evaluated_or_refused_in_one_line(
        text in r#"(?s)(.|[-+*/%()=<,.'"\[\]@01]| (n|huge|NOT|IN|LIKE|OR|SET|0x|p) ){0,12}"#,
    ) {
        let results = [
            Condition::stream_sql(&text).map(|it| it.matches(&Sample(&text), CONTEXT)),
            rule(&text).map(|it| it.matches(&Sample(&text), CONTEXT)),
            Action::parse(&text, &[]).map(|it| it.evaluate(&Sample(&text), CONTEXT).is_ok()),
        ];
        for error in results.into_iter().filter_map(Result::err) {
            prop_assert!(!error.to_string().contains(char::is_control));
        }
    }
}
