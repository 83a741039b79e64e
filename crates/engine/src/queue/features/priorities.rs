//! Sorts the messages of a published batch into priority levels. Hot path.

use crate::block::Block;
use crate::settings::QueueSettings;
use leveret_codec::Properties;

/// The priority of a message without a `priority` property in a quorum queue.
const QUORUM_PRIORITY: u8 = 4;

/// The largest mixed-priority batch that is delivered one message at a time. Each such message
/// costs about as much as a whole batch.
const ONE_BY_ONE_MAX: u32 = 32;

/// Returns the level of a block's messages, unless they belong to several.
#[inline]
pub(in crate::queue) fn common_level(block: &Block, settings: &QueueSettings) -> Option<u8> {
    let Some(max) = settings.max_priority else { return Some(0) };
    let first = level_of(block, 0, settings);
    let (low, high) = block.priorities();
    let alike = low.min(max) == high.min(max) && (!settings.quorum_consumers || low > 0);
    (alike || (1..block.len()).all(|at| level_of(block, at, settings) == first)).then_some(first)
}

/// Splits a block by level, in the order of each level's first message.
pub(in crate::queue) fn split(block: &Block, settings: &QueueSettings) -> Vec<(u8, Block)> {
    let mut parts: Vec<(u8, Block)> = Vec::new();
    for at in 0..block.len() {
        let priority = level_of(block, at, settings);
        let part = parts.iter().position(|(own, _)| *own == priority).unwrap_or_else(|| {
            parts.push((priority, Block::new()));
            parts.len() - 1
        });
        parts[part].1.append_from(block, at..at + 1);
    }
    parts
}

/// Whether a batch is small and has mixed priorities. Waiting consumers receive it in publish
/// order, and a large one in priority order.
#[inline]
pub(in crate::queue) fn is_small_and_mixed(block: &Block, settings: &QueueSettings) -> bool {
    let (low, high) = block.priorities();
    settings.max_priority.is_some() && (2..=ONE_BY_ONE_MAX).contains(&block.len()) && low != high
}

#[inline]
fn level_of(block: &Block, at: u32, settings: &QueueSettings) -> u8 {
    let priority = match block.priority(at) {
        0 if settings.quorum_consumers => {
            Properties::new(block.record(at).properties()).priority().unwrap_or(QUORUM_PRIORITY)
        }
        given => given,
    };
    priority.min(settings.max_priority.unwrap_or(0))
}
