//! Parses the body of a change, which is a JSON merge patch.
// spec: RFC 7396

use crate::body::Fields;
use crate::error::ApiError;
use crate::json;
use leveret_api::{Object, QueueChangeParameters};
use leveret_model::QueueMeta;
use leveret_model::topology::queue_changes::ArgumentPatch;
use serde_json::Value;

const FIELDS: [&str; 3] = ["arguments", "dry_run", "force"];

/// A change as the caller has asked for it.
pub(super) struct ChangeRequest {
    pub(super) patch: ArgumentPatch,
    pub(super) is_dry_run: bool,
    pub(super) is_forced: bool,
}

impl ChangeRequest {
    pub(super) fn parse(
        fields: &Fields,
        parameters: &QueueChangeParameters,
        queue: &QueueMeta,
    ) -> Result<Self, ApiError> {
        if let Some(key) = fields.0.keys().find(|key| !FIELDS.contains(&key.as_str())) {
            return Err(ApiError::bad_request(format!(
                "'{key}' cannot be changed; the body takes only arguments, dry_run and force, and \
                 the queue's type is the argument x-queue-type"
            )));
        }
        let patch = match fields.0.get("arguments") {
            None => ArgumentPatch::default(),
            Some(Value::Object(entries)) => to_patch(entries, json::table(&queue.arguments))?,
            Some(_) => return Err(ApiError::bad_request("arguments is not an object")),
        };
        Ok(Self {
            patch,
            is_dry_run: fields.flag("dry_run")? || parameters.dry_run,
            is_forced: fields.flag("force")? || parameters.force,
        })
    }

    /// Returns the text to which the patch sets an argument.
    pub(super) fn text(&self, name: &str) -> Option<&str> {
        let (_, value) = self.patch.0.iter().find(|(own, _)| own == name)?;
        value.as_ref()?.as_str()
    }
}

fn to_patch(entries: &Object, mut present: Object) -> Result<ArgumentPatch, ApiError> {
    let mut set = Object::new();
    let mut patch = Vec::new();
    for (name, entry) in entries {
        if entry.is_null() {
            patch.push((name.clone(), None));
            continue;
        }
        let value = merged(present.remove(name), entry);
        json::reject_null(&value)?;
        set.insert(name.clone(), value);
    }
    let table = json::to_table(&set);
    table.check().map_err(|error| ApiError::bad_request(error.to_string()))?;
    patch.extend(table.0.into_iter().map(|(name, value)| (name, Some(value))));
    Ok(ArgumentPatch(patch))
}

/// Applies a merge patch to one value. The parser has bounded its depth.
fn merged(present: Option<Value>, patch: &Value) -> Value {
    let Value::Object(entries) = patch else { return patch.clone() };
    let mut fields = match present {
        Some(Value::Object(fields)) => fields,
        _ => Object::new(),
    };
    for (name, entry) in entries {
        if entry.is_null() {
            fields.shift_remove(name);
        } else {
            let value = merged(fields.get_mut(name).map(Value::take), entry);
            fields.insert(name.clone(), value);
        }
    }
    Value::Object(fields)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn tables_are_merged_and_other_values_replaced() {
        let present = json!({"kept": 1, "gone": 2, "list": [1], "inner": {"a": 1}});
        let patch = json!({"gone": null, "list": [2], "inner": {"b": 2}, "new": {"c": null}});
        let expected = json!({"kept": 1, "list": [2], "inner": {"a": 1, "b": 2}, "new": {}});
        assert_eq!(merged(Some(present), &patch), expected);
    }
}
