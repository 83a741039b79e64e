//! The limits on the size and cost of an expression, as listed in `docs/reference/limits.md`.

/// Characters of a stream's SQL filter, as in RabbitMQ.
pub const MAX_STREAM_CHARS: usize = 4096;

/// Tokens of a stream's SQL filter, as in RabbitMQ.
pub const MAX_STREAM_TOKENS: usize = 200;

/// Characters of a rule's filter or action, which also bounds its tokens.
pub const MAX_RULE_CHARS: usize = 1024;

/// Statements of an action.
pub const MAX_STATEMENTS: usize = 32;

/// Nested parentheses and prefix operators. Bounds the stack of every walk over the tree.
pub const MAX_DEPTH: usize = 64;

/// Characters between two `%` of a pattern, if `_` is among them: the bits of the search's state.
pub const MAX_WILDCARD_RUN_CHARS: usize = u64::BITS as usize;

/// Characters of a pattern that is computed from a message or a parameter.
pub const MAX_PATTERN_CHARS: usize = 4096;

/// Bytes of a joined string, and of a value that an action sets.
pub const MAX_RESULT_BYTES: usize = 32 * 1024;

/// Fields of a property filter in each section, as in RabbitMQ.
pub const MAX_PROPERTY_FIELDS: usize = 16;

/// Fields of a correlation filter.
pub const MAX_EQUALITY_FIELDS: usize = 128;

/// Bytes of a filter's names and values, or of the parameters of a rule, counted at each use.
pub const MAX_VALUES_BYTES: usize = 64 * 1024;
