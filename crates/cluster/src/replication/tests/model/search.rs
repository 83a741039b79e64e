//! Search strategies for the model: breadth-first and random walks.

use super::world::{Action, World};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{HashSet, VecDeque};
use std::fmt::Write;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

/// How often each kind of action may occur.
pub(super) struct Bounds {
    pub(super) values: u8,
    pub(super) epochs: u8,
    pub(super) crashes: u8,
    pub(super) wipes: u8,
    pub(super) fences: u8,
    pub(super) alters: u8,
    /// The most packets in flight. Further packets are dropped.
    pub(super) packets: usize,
}

/// The result of a search.
#[derive(Debug, Default)]
pub(super) struct SearchResult {
    /// The violation and its trace.
    pub(super) violation: Option<String>,
    /// The number of visited states or completed walks.
    pub(super) states: usize,
    /// How many of them have a committed op.
    pub(super) with_commit: usize,
    /// How many of them have had a failover.
    pub(super) with_failover: usize,
}

impl SearchResult {
    fn count(&mut self, world: &World) {
        self.states += 1;
        self.with_commit += usize::from(world.has_commit());
        self.with_failover += usize::from(world.has_failover());
    }
}

fn format_trace(error: &str, path: impl IntoIterator<Item = Action>) -> String {
    let mut text = format!("{error}\n");
    for action in path {
        let _ = writeln!(text, "    A::{action:?},");
    }
    text
}

/// Explores the states breadth-first, up to `states_max` distinct states.
pub(super) fn breadth_first(start: World, bounds: &Bounds, states_max: usize) -> SearchResult {
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    let mut found = SearchResult::default();
    let (mut seen, mut queue) = (HashSet::new(), VecDeque::new());
    // For each queued state: its parent, and the action that led to it.
    let mut parents: Vec<(usize, Option<Action>)> = vec![(0, None)];
    seen.insert(hasher.hash_one(&start));
    queue.push_back((start, 0));
    while let Some((world, me)) = queue.pop_front() {
        found.count(&world);
        for action in world.actions(bounds) {
            match world.after(action, bounds) {
                Err(error) => {
                    let (mut path, mut at) = (vec![action], me);
                    while let (before, Some(action)) = parents[at] {
                        path.push(action);
                        at = before;
                    }
                    found.violation = Some(format_trace(&error, path.into_iter().rev()));
                    return found;
                }
                Ok(next) if seen.insert(hasher.hash_one(&next)) => {
                    parents.push((me, Some(action)));
                    queue.push_back((next, parents.len() - 1));
                }
                Ok(_) => {}
            }
        }
        if found.states >= states_max {
            break;
        }
    }
    found
}

/// Runs `walks` random walks of at most `steps` steps each.
pub(super) fn random_walks(
    start: &World,
    bounds: &Bounds,
    seed: u64,
    walks: usize,
    steps: usize,
) -> SearchResult {
    let mut random = StdRng::seed_from_u64(seed);
    let mut found = SearchResult::default();
    for _ in 0..walks {
        let (mut world, mut path) = (start.clone(), Vec::new());
        for _ in 0..steps {
            let actions = world.actions(bounds);
            let Some(action) = choose(&actions, &mut random) else { break };
            path.push(action);
            match world.after(action, bounds) {
                Ok(next) => world = next,
                Err(error) => {
                    found.violation = Some(format_trace(&error, path));
                    return found;
                }
            }
        }
        found.count(&world);
    }
    found
}

fn choose(actions: &[Action], random: &mut StdRng) -> Option<Action> {
    let total: u64 = actions.iter().map(|action| action.weight()).sum();
    let mut at = random.random_range(0..total.max(1));
    actions.iter().copied().find(|action| {
        let here = at < action.weight();
        at = at.saturating_sub(action.weight());
        here
    })
}
