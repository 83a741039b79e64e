//! Finds the rules that can match a message, without evaluating the others.
//!
//! A correlation filter is filed under one of the values that it requires. A message then costs one
//! lookup for each property that the topic's filters are filed under.

use foldhash::HashMap;
use foldhash::fast::RandomState;
use leveret_expression::{Condition, Field, Message, Value};
use std::collections::BTreeSet;
use std::hash::{BuildHasher, Hasher};

/// The numbers of a topic's rules, by the values that they require.
#[derive(Debug, Default)]
pub(super) struct Candidates {
    /// The rules that require no value, and are evaluated for every message.
    unfiled: BTreeSet<u32>,
    properties: Vec<Property>,
    hashing: RandomState,
}

/// The rules that are filed under one property.
#[derive(Debug)]
struct Property {
    field: Field<'static>,
    /// By the hash of the required value. A collision costs only an evaluation.
    rules: HashMap<u64, Vec<u32>>,
}

impl Candidates {
    /// Files a rule under the value that the fewest other rules are filed under.
    pub(super) fn add(&mut self, number: u32, condition: Option<&Condition>) {
        let required = condition.into_iter().flat_map(Condition::required_values);
        let rarest = required.min_by_key(|(field, value)| self.n_filed(field, *value));
        let Some((field, value)) = rarest else {
            self.unfiled.insert(number);
            return;
        };
        let at = self.position(field).unwrap_or_else(|| {
            self.properties.push(Property { field: field.clone(), rules: HashMap::default() });
            self.properties.len() - 1
        });
        let hash = self.hash(value);
        self.properties[at].rules.entry(hash).or_default().push(number);
    }

    /// Removes a rule that was added with this condition.
    pub(super) fn remove(&mut self, number: u32, condition: Option<&Condition>) {
        self.unfiled.remove(&number);
        for (field, value) in condition.into_iter().flat_map(Condition::required_values) {
            let Some(at) = self.position(field) else { continue };
            let hash = self.hash(value);
            let rules = &mut self.properties[at].rules;
            let Some(numbers) = rules.get_mut(&hash) else { continue };
            numbers.retain(|other| *other != number);
            if numbers.is_empty() {
                rules.remove(&hash);
            }
            if rules.is_empty() {
                self.properties.swap_remove(at);
            }
        }
    }

    /// Returns the numbers of the rules that can match a message, in ascending order.
    pub(super) fn of(&self, message: &dyn Message) -> Vec<u32> {
        let mut numbers = Vec::from_iter(self.unfiled.iter().copied());
        for Property { field, rules } in &self.properties {
            let filed = message.get(field).and_then(|value| rules.get(&self.hash(value)));
            numbers.extend(filed.into_iter().flatten());
        }
        numbers.sort_unstable();
        numbers
    }

    fn n_filed(&self, field: &Field<'static>, value: Value<'_>) -> usize {
        let Some(at) = self.position(field) else { return 0 };
        self.properties[at].rules.get(&self.hash(value)).map_or(0, Vec::len)
    }

    fn position(&self, field: &Field<'static>) -> Option<usize> {
        self.properties.iter().position(|property| property.field == *field)
    }

    fn hash(&self, value: Value<'_>) -> u64 {
        let mut hasher = self.hashing.build_hasher();
        value.hash_for_equality(&mut hasher);
        hasher.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use leveret_expression::Name;

    /// A message with the subject `order`, and this value in every other property.
    struct Order<'a>(Value<'a>);

    impl Message for Order<'_> {
        fn get(&self, field: &Field<'_>) -> Option<Value<'_>> {
            Some(if *field == Field::Subject { Value::Text("order") } else { self.0 })
        }
    }

    fn of_tenant(tenant: Value<'_>) -> Condition {
        let field = Field::Application(Name::any_case("tenant"));
        Condition::equalities([(Field::Subject, Value::Text("order")), (field, tenant)]).unwrap()
    }

    #[test]
    fn message_meets_few_of_many_correlation_filters() {
        let mut candidates = Candidates::default();
        let filters = Vec::from_iter((0..2000).map(|n| of_tenant(Value::Int(n))));
        for (number, filter) in (0..).zip(&filters) {
            candidates.add(number, Some(filter));
        }
        // The first is filed under the subject, which no other had taken.
        for seven in [Value::Int(7), Value::Uint(7), Value::Float(7.0)] {
            assert_eq!(candidates.of(&Order(seven)), [0, 7]);
        }
        for (number, filter) in (0..).zip(&filters) {
            candidates.remove(number, Some(filter));
        }
        assert!(candidates.properties.is_empty());
    }

    #[test]
    fn rules_that_require_no_value_meet_every_message() {
        let mut candidates = Candidates::default();
        let sql = Condition::rule_sql("a = 1 AND b = 2", &[]).unwrap();
        let unset = Condition::equalities([(Field::To, Value::Null)]).unwrap();
        let text = Condition::equalities([(Field::To, Value::Text("x"))]).unwrap();
        for (number, filter) in (0..).zip([Some(&text), Some(&sql), Some(&unset), None]) {
            candidates.add(number, filter);
        }
        assert_eq!(candidates.of(&Order(Value::Binary(b"x"))), [0, 1, 2, 3]);
        candidates.remove(1, Some(&sql));
        assert_eq!(candidates.of(&Order(Value::Null)), [2, 3]);
    }
}
