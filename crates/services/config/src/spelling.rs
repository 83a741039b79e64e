//! Compares the names of keys: by pattern, and by similarity for the hints of errors.

/// The longest name that gets a spelling hint, in bytes. The cost of a comparison is the product of
/// both lengths, and a candidate may contain segments of the name.
const HINTED_BYTES_MAX: usize = 128;

/// Returns the known key that is most similar to `written`: one with the same last segment in
/// another section, or within a small edit distance. A name over [`HINTED_BYTES_MAX`] has none.
pub(super) fn nearest(written: &str, known: &[String]) -> Option<String> {
    if written.len() > HINTED_BYTES_MAX {
        return None;
    }
    let ranked = known.iter().map(|key| {
        let whole = distance(written, key);
        let has_same_name = written.rsplit('.').next() == key.rsplit('.').next();
        ((if has_same_name { whole.min(2) } else { whole }, whole), key)
    });
    let ((near, _), best) = ranked.min_by_key(|(rank, _)| *rank)?;
    (near <= 3.max(written.len() / 3)).then(|| best.clone())
}

/// Returns the Levenshtein distance.
pub(super) fn distance(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().collect();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, y) in b.iter().enumerate() {
            let cost = diagonal + usize::from(x != *y);
            diagonal = row[j + 1];
            row[j + 1] = cost.min(row[j] + 1).min(diagonal + 1);
        }
    }
    row[b.len()]
}

/// Returns whether a key matches. `$` is any segment, and a final `*` any number of segments.
pub(super) fn matches_pattern(pattern: &str, words: &[&str]) -> bool {
    let mut words = words.iter();
    for wanted in pattern.split('.') {
        match (wanted, words.next()) {
            ("*", _) => return true,
            ("$", Some(_)) => {}
            (wanted, Some(word)) if wanted == *word => {}
            _ => return false,
        }
    }
    words.next().is_none()
}
