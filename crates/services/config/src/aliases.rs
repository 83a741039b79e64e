//! The former names of renamed keys, which remain valid in files and in the environment.
//!
//! Each layer is converted to the current names before the layers are merged, so the usual
//! precedence applies whichever name a layer uses. If one layer sets a key under both names, the
//! current name wins, with a warning if the values differ.

use super::process::variable_name;
use super::table::{leaf, put};
use toml::{Table, Value};

/// The former and current path of each renamed key or section.
pub(super) const ALIASES: [(&str, &str); 2] =
    [("notices", "events"), ("traces.share", "traces.sample_ratio")];

/// Moves the values of former names to the current ones. Returns a warning for each conflict.
pub(super) fn normalize(table: &mut Table) -> Vec<String> {
    let mut warnings = Vec::new();
    for (former, current) in ALIASES {
        if let Some(value) = remove(table, former) {
            adopt(table, (former, current), value, &mut warnings);
        }
    }
    warnings
}

/// Stores the value of a former name under the current one, unless that is already set.
fn adopt(
    table: &mut Table,
    (former, current): (&str, &str),
    value: Value,
    warnings: &mut Vec<String>,
) {
    match (leaf(table, current), value) {
        (None, value) => put(table, current, value),
        (Some(Value::Table(_)), Value::Table(section)) => {
            for (key, value) in section {
                let former = format!("{former}.{key}");
                let current = format!("{current}.{key}");
                adopt(table, (&former, &current), value, warnings);
            }
        }
        (Some(existing), value) if *existing == value => {}
        _ => warnings.push(conflict(former, current)),
    }
}

fn remove(table: &mut Table, path: &str) -> Option<Value> {
    match path.split_once('.') {
        None => table.remove(path),
        Some((section, rest)) => remove(table.get_mut(section)?.as_table_mut()?, rest),
    }
}

/// Renames environment variables with former names. Returns a warning for each conflict.
pub(super) fn normalize_variables(variables: &mut Vec<(String, String)>) -> Vec<String> {
    let mut warnings = Vec::new();
    let given = variables.clone();
    variables.retain_mut(|(name, value)| {
        let Some(current) = current_variable(name) else { return true };
        let Some((_, existing)) = given.iter().find(|(name, _)| *name == current) else {
            *name = current;
            return true;
        };
        if existing != value {
            warnings.push(conflict(name, &current));
        }
        false
    });
    warnings
}

/// Returns the current name of a variable that has a former name.
fn current_variable(name: &str) -> Option<String> {
    ALIASES.into_iter().find_map(|(former, current)| {
        let rest = name.strip_prefix(&variable_name(former))?;
        (rest.is_empty() || rest.starts_with('_')).then(|| variable_name(current) + rest)
    })
}

/// The warning omits both values, which may be secrets.
fn conflict(former: &str, current: &str) -> String {
    format!("ignoring `{former}`: it is a former name of `{current}`, which has another value")
}

/// Repeats each renamed key under its former name, for scripts that read the configuration.
pub fn add_former_names(table: &mut Table) {
    for (former, current) in ALIASES {
        if let Some(value) = leaf(table, current).cloned() {
            put(table, former, value);
        }
    }
}

#[cfg(test)]
mod tests;
