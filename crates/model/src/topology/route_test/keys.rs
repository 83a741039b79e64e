//! Compares a routing key with a binding key, and names the mistake if they nearly match.

use super::{Comparison, MissCause};
use crate::exchange::topic::split;

const STAR: &[u8] = b"*";
const HASH: &[u8] = b"#";

/// The shortest text in which a wrong letter counts as a typo.
const TYPO_BYTES_MIN: usize = 3;

/// The shortest text in which two adjacent wrong letters count as a typo.
const DOUBLE_TYPO_BYTES_MIN: usize = 8;

/// Compares as a direct exchange and the default exchange do.
pub(super) fn compare_exact(binding: &[u8], key: &[u8]) -> Comparison {
    if binding == key {
        Comparison::Match
    } else if binding.eq_ignore_ascii_case(key) {
        case()
    } else if binding.trim_ascii() == key.trim_ascii() {
        whitespace()
    } else if binding.iter().map(dotted).eq(key.iter().map(dotted)) {
        separator()
    } else if binding.iter().any(|byte| b"*#".contains(byte))
        && matches(&words(binding), &words(key), equal)
    {
        MissCause::Wildcard.near_miss("Only a topic exchange treats * and # as wildcards.")
    } else if is_typo(binding, key) {
        typo(binding, key)
    } else {
        Comparison::Far
    }
}

/// Compares as a topic exchange does.
pub(super) fn compare_topic(binding: &[u8], key: &[u8]) -> Comparison {
    let pattern = words(binding);
    let found = words(key);
    let all_dotted = |text: &[u8]| Vec::from_iter(text.iter().map(dotted));
    let widened = || Vec::from_iter(pattern.iter().map(|it| if *it == STAR { HASH } else { it }));
    if matches(&pattern, &found, equal) {
        Comparison::Match
    } else if matches(&pattern, &found, <[u8]>::eq_ignore_ascii_case) {
        case()
    } else if matches(&words(binding.trim_ascii()), &words(key.trim_ascii()), equal) {
        whitespace()
    } else if matches(&words(&all_dotted(binding)), &words(&all_dotted(key)), equal) {
        separator()
    } else if pattern.contains(&STAR) && matches(&widened(), &found, equal) {
        MissCause::StarNotHash.near_miss("* stands for exactly one word; # would match this key.")
    } else if let Some((wanted, given)) = misspelt_word(&pattern, &found) {
        typo(wanted, given)
    } else if differs_in_length(&pattern, &found) {
        let n_found = found.len();
        let n_wanted = pattern.iter().filter(|it| **it != HASH).count();
        let at_least = if n_wanted < pattern.len() { "at least " } else { "" };
        MissCause::WordCount.near_miss(format!(
            "The number of words is {n_found} in the key, and {at_least}{n_wanted} in the binding."
        ))
    } else {
        Comparison::Far
    }
}

/// Whether two texts differ by one letter, a swap, or two adjacent letters of a long text.
pub(super) fn is_typo(one: &[u8], other: &[u8]) -> bool {
    let n_equal = one.iter().zip(other).take_while(|(a, b)| a == b).count();
    let a = &one[n_equal..];
    let b = &other[n_equal..];
    let n_equal = a.iter().rev().zip(b.iter().rev()).take_while(|(a, b)| a == b).count();
    let a = &a[..a.len() - n_equal];
    let b = &b[..b.len() - n_equal];
    let n_bytes = one.len().max(other.len());
    match a.len().max(b.len()) {
        1 => n_bytes >= TYPO_BYTES_MIN,
        2 if a.iter().eq(b.iter().rev()) => n_bytes >= TYPO_BYTES_MIN,
        2 => n_bytes >= DOUBLE_TYPO_BYTES_MIN,
        _ => false,
    }
}

/// Returns the one word of a pattern that the key misspells, and its spelling there.
fn misspelt_word<'a>(pattern: &[&'a [u8]], key: &[&'a [u8]]) -> Option<(&'a [u8], &'a [u8])> {
    let mut absent = pattern.iter().filter(|it| ![STAR, HASH].contains(it) && !key.contains(it));
    let wanted = *absent.next()?;
    let given = *key.iter().find(|word| is_typo(wanted, word))?;
    let is_meant = |own: &[u8], word: &[u8]| own == word || (own == wanted && word == given);
    matches(pattern, key, is_meant).then_some((wanted, given))
}

/// Whether the key would match but for further words at an end, or for missing ones.
fn differs_in_length(pattern: &[&[u8]], key: &[&[u8]]) -> bool {
    if !pattern.iter().any(|word| ![STAR, HASH].contains(word) && key.contains(word)) {
        return false;
    }
    let n_wanted = pattern.iter().filter(|word| **word != HASH).count();
    if key.len() < n_wanted {
        let ends = [&pattern[..key.len()], &pattern[pattern.len() - key.len()..]];
        return ends.iter().any(|part| !part.contains(&HASH) && matches(part, key, equal));
    }
    !pattern.contains(&HASH) && matches(&[&[HASH], pattern, &[HASH]].concat(), key, equal)
}

/// Matches a key against a topic pattern, in at most as many steps as the product of their lengths.
fn matches(pattern: &[&[u8]], key: &[&[u8]], is_same: impl Fn(&[u8], &[u8]) -> bool) -> bool {
    let mut in_pattern = 0;
    let mut in_key = 0;
    // The positions after the latest `#` and after the words that it has taken so far.
    let mut resume = None;
    while let Some(word) = key.get(in_key) {
        match pattern.get(in_pattern) {
            Some(&HASH) => {
                in_pattern += 1;
                resume = Some((in_pattern, in_key));
            }
            Some(&own) if own == STAR || is_same(own, word) => {
                (in_pattern, in_key) = (in_pattern + 1, in_key + 1);
            }
            _ => {
                let Some((after_hash, taken)) = resume else { return false };
                (in_pattern, in_key) = (after_hash, taken + 1);
                resume = Some((in_pattern, in_key));
            }
        }
    }
    pattern[in_pattern..].iter().all(|word| *word == HASH)
}

fn words(key: &[u8]) -> Vec<&[u8]> {
    split(key).collect()
}

fn equal(one: &[u8], other: &[u8]) -> bool {
    one == other
}

fn dotted(byte: &u8) -> u8 {
    if b"_-/:".contains(byte) { b'.' } else { *byte }
}

fn case() -> Comparison {
    MissCause::Case.near_miss("The keys differ only in upper and lower case.")
}

fn whitespace() -> Comparison {
    MissCause::Whitespace.near_miss("One of the keys begins or ends with white space.")
}

fn separator() -> Comparison {
    MissCause::Separator.near_miss("The keys separate their words with different characters.")
}

fn typo(wanted: &[u8], given: &[u8]) -> Comparison {
    let wanted = String::from_utf8_lossy(wanted);
    let given = String::from_utf8_lossy(given);
    MissCause::Typo.near_miss(format!("The message has '{given}' instead of '{wanted}'."))
}
