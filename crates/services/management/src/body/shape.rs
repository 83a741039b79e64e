//! Measures JSON text before it is parsed. A parsed value can take a hundred times the size of its
//! text, so the size of a body does not bound the memory that parsing takes.

use crate::error::ApiError;

/// The memory that one parsed object may take, apart from the content of its strings. It is enough
/// for about 100,000 fields.
const TREE_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The approximate memory of the parts of a `serde_json::Value`, with the spare capacity of its
/// collections and the allocator's overhead.
const ARRAY_BYTES: usize = 304;
const OBJECT_BYTES: usize = 480;
const ITEM_BYTES: usize = 144;
const KEY_BYTES: usize = 96;
const STRING_BYTES: usize = 32;

/// The size of a JSON text's structure. The text need not be valid.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Shape {
    /// The number of array items and object fields, counting an empty collection as one.
    pub(super) n_values: usize,
    /// The memory of the parsed value, apart from the content of its strings.
    pub(super) tree_bytes: usize,
}

impl Shape {
    pub(super) fn of(text: &[u8]) -> Self {
        let mut shape = Self::default();
        let mut bytes = text.iter();
        while let Some(byte) = bytes.next() {
            let (n_values, tree_bytes) = match byte {
                b'[' => (1, ARRAY_BYTES),
                b'{' => (1, OBJECT_BYTES),
                b',' => (1, ITEM_BYTES),
                b':' => (0, KEY_BYTES),
                b'"' => {
                    while bytes.find(|byte| matches!(byte, b'"' | b'\\')) == Some(&b'\\') {
                        bytes.next();
                    }
                    (0, STRING_BYTES)
                }
                _ => continue,
            };
            shape.n_values += n_values;
            shape.tree_bytes += tree_bytes;
        }
        shape
    }

    /// Fails if the text is too large to be parsed at once.
    pub(super) fn check_tree(self) -> Result<(), ApiError> {
        if self.tree_bytes <= TREE_BYTES_MAX { Ok(()) } else { Err(too_many_values()) }
    }
}

pub(super) fn too_many_values() -> ApiError {
    ApiError::bad_request("The request body has too many JSON values")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_of_strings_is_not_structure() {
        for (text, n_values) in [(r#"["[{,\",", "\\", 1]"#, 3), (r#"{"a":[],"b":"[["#, 3), ("", 0)]
        {
            assert_eq!(Shape::of(text.as_bytes()).n_values, n_values, "{text}");
        }
    }
}
