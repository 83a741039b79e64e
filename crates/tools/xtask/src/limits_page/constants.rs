//! Reads the values of constants from source text, so that they need not be public.
//!
//! Only integer arithmetic is understood, and any other expression is an error. A `Duration` counts
//! in milliseconds.

use std::path::Path;
use std::rc::Rc;

use anyhow::{Context, bail};

/// The constants of the source files.
#[derive(Default)]
pub(super) struct Constants(Vec<Constant>);

struct Constant {
    /// `NAME`, or `NAME.field` for a field of a struct or a range.
    name: String,
    expression: String,
    file: Rc<File>,
}

#[derive(Default)]
struct File {
    path: String,
    /// The `use` declarations, without that word.
    imports: Vec<String>,
}

impl File {
    /// Returns whether the path has a folder or a file of this name.
    fn is_in(&self, module: &str) -> bool {
        self.path.split(['/', '.']).any(|part| part.replace('-', "_") == module)
    }

    /// Returns the other crate from which the file imports a name.
    fn origin(&self, name: &str) -> Option<&str> {
        let has_name =
            |import: &&String| import.split([':', '{', '}', ',', ' ']).any(|it| it == name);
        self.imports.iter().find(has_name)?.strip_prefix("leveret_")?.split("::").next()
    }
}

impl Constants {
    /// Reads the Rust files below `folder`, except tests.
    pub(super) fn read(folder: &Path) -> anyhow::Result<Self> {
        let mut paths = Vec::new();
        crate::tidy::list_files(folder, folder, &mut paths)?;
        let mut constants = Self::default();
        for path in paths {
            if path.ends_with(".rs") && !path.contains("/tests") {
                constants.add(&path, &std::fs::read_to_string(folder.join(&path))?);
            }
        }
        Ok(constants)
    }

    pub(super) fn add(&mut self, path: &str, text: &str) {
        let file = Rc::new(File { path: path.to_owned(), imports: items(text, "use ") });
        let mut push = |name: String, expression: &str| {
            let expression = expression.to_owned();
            self.0.push(Constant { name, expression, file: Rc::clone(&file) });
        };
        for item in items(text, "const ") {
            let Some((name, typed)) = item.split_once(": ") else { continue };
            let Some((_, expression)) = typed.split_once(" = ") else { continue };
            if let Some(fields) = between(expression, "Self {", "}") {
                for (field, value) in fields.split(',').filter_map(|it| it.split_once(": ")) {
                    push(format!("{name}.{}", field.trim()), value);
                }
            } else if let Some((start, end)) = expression.split_once("..=") {
                push(format!("{name}.start"), start);
                push(format!("{name}.end"), end);
            } else {
                push(name.to_owned(), expression);
            }
        }
    }

    pub(super) fn evaluate(&self, expression: &str) -> anyhow::Result<u64> {
        self.value(expression, &File::default())
    }

    fn value(&self, expression: &str, file: &File) -> anyhow::Result<u64> {
        let expression = expression.trim();
        let value = |part| self.value(part, file);
        if let Some(branches) = between(expression, "if cfg!(test) {", "}") {
            return value(branches.split_once("} else {").context("no `else`")?.1);
        }
        if let Some((left, operator, right)) = split_at_last_operation(expression) {
            return Ok(match operator {
                " << " => value(left)? << value(right)?,
                " + " => value(left)? + value(right)?,
                " - " => value(left)? - value(right)?,
                " * " => value(left)? * value(right)?,
                " / " => value(left)? / value(right)?,
                _cast => value(left)?,
            });
        }
        for (open, factor) in
            [("(", 1), ("Duration::from_millis(", 1), ("Duration::from_secs(", 1000)]
        {
            if let Some(inner) = between(expression, open, ")") {
                return Ok(value(inner)? * factor);
            }
        }
        if let Some(name) = expression.strip_suffix(".len()") {
            let text = between(&self.find(name, file)?.expression, "\"", "\"");
            return Ok(text.with_context(|| format!("`{name}` is not a string"))?.len() as u64);
        }
        if let Ok(number) = expression.replace('_', "").parse() {
            return Ok(number);
        }
        match expression {
            "u16::MAX" => Ok(u16::MAX.into()),
            "u64::BITS" => Ok(u64::BITS.into()),
            path => {
                let constant = self.find(path, file)?;
                self.value(&constant.expression, &constant.file)
            }
        }
    }

    /// Finds the one constant that `path` means in `file`.
    fn find(&self, path: &str, file: &File) -> anyhow::Result<&Constant> {
        let (modules, name) = path.rsplit_once("::").unwrap_or(("", path));
        let mut found: Vec<_> = self.0.iter().filter(|it| it.name == name).collect();
        if !modules.is_empty() {
            for module in modules.trim_start_matches("leveret_").split("::") {
                found.retain(|it| it.file.is_in(module));
            }
        } else if let Some(origin) = file.origin(name) {
            found.retain(|it| it.file.is_in(origin));
        } else if let Some(own) = found.iter().find(|it| it.file.path == file.path) {
            return Ok(own);
        }
        let [only] = found[..] else {
            let paths: Vec<_> = found.iter().map(|it| &it.file.path).collect();
            bail!("`{path}` must name one constant, but is defined in {paths:?}");
        };
        Ok(only)
    }
}

/// Returns the text between `keyword` and `;` of each such item before the tests, on one line.
fn items(text: &str, keyword: &str) -> Vec<String> {
    let mut lines = text.lines().map(str::trim).take_while(|line| *line != "mod tests {");
    let mut items = Vec::new();
    while let Some(line) = lines.next() {
        let Some((visibility, start)) = line.split_once(keyword) else { continue };
        let is_item = visibility.is_empty() || visibility.starts_with("pub");
        if !is_item || start.starts_with("fn ") {
            continue;
        }
        let mut item = start.to_owned();
        while !item.ends_with(';')
            && let Some(next) = lines.next()
        {
            item.push(' ');
            item.push_str(next);
        }
        item.pop();
        items.push(item);
    }
    items
}

/// Splits an expression at the operator that applies last. rustfmt puts spaces around operators.
fn split_at_last_operation(expression: &str) -> Option<(&str, &str, &str)> {
    let by_precedence: [&[&str]; 4] = [&[" << "], &[" + ", " - "], &[" * ", " / "], &[" as "]];
    for operators in by_precedence {
        for (position, _) in expression.rmatch_indices(' ') {
            let (left, rest) = expression.split_at(position);
            let is_nested = left.matches('(').count() > left.matches(')').count();
            if !is_nested && let Some(operator) = operators.iter().find(|it| rest.starts_with(**it))
            {
                return Some((left, operator, &rest[operator.len()..]));
            }
        }
    }
    None
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    text.strip_prefix(start)?.strip_suffix(end)
}
