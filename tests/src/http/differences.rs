//! Parses `differences.txt`, which lists intended and not yet fixed differences from RabbitMQ. Each
//! line needs a reason, and a line that matches nothing fails the test.

use std::cell::Cell;
use std::path::Path;

use super::compare::Difference;

/// The maximum number of intended differences.
const WANTED_MAX: usize = 5;

/// The entries of `differences.txt`.
pub(super) struct KnownDifferences {
    entries: Vec<Entry>,
}

struct Entry {
    line: String,
    wanted: bool,
    /// The verb and path, or `*`. Alternatives are separated by ` or `.
    request: String,
    /// A JSON path, or `*` followed by a path suffix. Alternatives are as for `request`.
    location: String,
    matched: Cell<bool>,
}

impl KnownDifferences {
    /// Reads the file.
    ///
    /// # Errors
    /// If the file cannot be read, a line is malformed or has no reason, or there are too many
    /// intended differences.
    pub(super) fn load(path: &Path) -> Result<Self, String> {
        let text = std::fs::read_to_string(path)
            .map_err(|error| format!("{}: {error}", path.display()))?;
        let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        let entries: Vec<Entry> = lines
            .map(|line| Entry::parse(line).ok_or_else(|| format!("differences.txt: {line}")))
            .collect::<Result<_, _>>()?;
        let wanted = entries.iter().filter(|entry| entry.wanted).count();
        if wanted > WANTED_MAX {
            return Err(format!("differences.txt: too many intended differences ({wanted})"));
        }
        Ok(Self { entries })
    }

    /// Returns whether a difference is listed, and marks its entries as matched.
    pub(super) fn has(&self, request: &str, difference: &Difference) -> bool {
        let mut known = false;
        for entry in self.entries.iter().filter(|entry| entry.matches(request, difference)) {
            entry.matched.set(true);
            known = true;
        }
        known
    }

    /// Returns the lines that matched no difference.
    pub(super) fn unmet(&self) -> impl Iterator<Item = &str> {
        self.entries.iter().filter(|entry| !entry.matched.get()).map(|entry| entry.line.as_str())
    }
}

impl Entry {
    /// Parses `wanted | GET /api/path | location | reason`.
    fn parse(line: &str) -> Option<Self> {
        let mut parts = line.split(" | ").map(str::trim);
        let wanted = match parts.next()? {
            "wanted" => true,
            "not yet" => false,
            _ => return None,
        };
        let (request, location) = (parts.next()?.to_owned(), parts.next()?.to_owned());
        let reason = parts.next()?;
        (!reason.is_empty() && parts.next().is_none()).then(|| Self {
            line: line.to_owned(),
            wanted,
            request,
            location,
            matched: Cell::new(false),
        })
    }

    fn matches(&self, request: &str, difference: &Difference) -> bool {
        let is_here = |location: &str| match location.strip_prefix('*') {
            Some(end) => difference.location.ends_with(end),
            None => difference.location == location,
        };
        self.location.split(" or ").any(is_here)
            && self.request.split(" or ").any(|listed| listed == "*" || listed == request)
    }
}
