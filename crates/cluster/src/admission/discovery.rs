//! The rule by which a new node joins a cluster, creates one, or waits. It does no IO.
//!
//! A node that cannot be asked may hold the cluster, with all its data. So a cluster is created
//! only when every known node has answered that it is new, with two exceptions: a majority that has
//! waited out the retry limit, and the first pod of a set whose other pods start only after it.

use super::standing::{Rank, Role, Standing};
use std::time::Duration;

/// How long Kubernetes may take to list a pod, or to publish its name.
const SETTLE: Duration = Duration::from_secs(5);

/// The outcome of one round of questions.
#[derive(Debug)]
pub struct Survey {
    pub rule: Rule,
    /// The reason why the list of nodes could not be read.
    pub source_error: Option<String>,
    /// The other nodes that answered, each once, with their addresses.
    pub answers: Vec<(String, Standing)>,
    /// The reason for each missing answer.
    pub silent: Vec<(String, Presence)>,
}

/// The evidence that a node exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Presence {
    /// The configuration, DNS or the Kubernetes API lists it.
    Configured,
    /// Its name follows from this pod's.
    Guessed,
    /// Its name follows from this pod's, but does not resolve or is missing from the API's list.
    Absent,
}

/// The meaning of the list of nodes, and the retry limit as a duration.
#[derive(Clone, Debug)]
pub struct Rule {
    pub list: List,
    pub patience: Option<Duration>,
    /// The number of pods that start in parallel, if that is known. A majority must answer.
    pub n_parallel: Option<usize>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum List {
    /// The list is complete. Only its first node may go ahead with a majority.
    Fixed { is_first: bool },
    /// The addresses of a DNS name, which may be incomplete until there are `size` of them.
    Dns { size: Option<usize> },
    /// The pods that the Kubernetes API lists.
    Pods { size: Option<usize>, lists_this_pod: bool },
    /// The pods of a stateful set. `seed` is the address of the seed pod, unless this is that pod.
    Ordinals { seed: Option<String> },
}

/// The next step of a new node.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// Join through the member at this address.
    Join(String),
    /// Ask the standalone broker at this address to create the cluster, with its data.
    Invite(String),
    Create,
    /// Ask again, for this reason.
    Wait(String),
}

/// Returns the next step of the node `own`, which has been looking for `waited`.
#[must_use]
pub fn decide(survey: &Survey, own: &Rank, waited: Duration) -> Step {
    let answers = || survey.answers.iter();
    let members = answers().filter_map(|(address, standing)| match &standing.role {
        Role::Member(member) => Some((member.has_leader, member.nodes.len(), address)),
        _ => None,
    });
    if let Some((.., address)) = members.max() {
        return Step::Join(address.clone());
    }
    let lowest =
        |role: Role| answers().filter(|(_, it)| it.role == role).min_by_key(|(_, it)| &it.rank);
    if let Some((_, busy)) = lowest(Role::Busy) {
        return Step::Wait(format!("{} is starting or stopped", busy.rank.name));
    }
    if let List::Ordinals { seed: Some(seed) } = &survey.rule.list {
        return match answers().find(|(address, _)| address == seed) {
            Some((_, standing)) if standing.role == Role::Standalone => Step::Invite(seed.clone()),
            _ => Step::Wait(format!("the seed pod at {seed} is to create it")),
        };
    }
    if let Err(reason) = survey.check_complete(waited) {
        return Step::Wait(reason);
    }
    if let Some((address, _)) = lowest(Role::Standalone) {
        return Step::Invite(address.clone());
    }
    let is_seed_pod = matches!(survey.rule.list, List::Ordinals { .. });
    match lowest(Role::New).filter(|(_, lowest)| lowest.rank < *own && !is_seed_pod) {
        Some((address, _)) => Step::Wait(format!("the node at {address} is to create it")),
        None => Step::Create,
    }
}

impl Survey {
    /// Checks that the answers leave no reason to expect an existing cluster.
    fn check_complete(&self, waited: Duration) -> Result<(), String> {
        let is_late = self.rule.patience.is_some_and(|patience| waited >= patience);
        let is_settled = is_late || waited >= SETTLE;
        let n = self.answers.len() + 1;
        let has_majority = is_late && n > self.silent.len();
        let is_excused = |presence: Presence| match (&self.rule.list, presence) {
            (List::Fixed { is_first }, _) => *is_first && has_majority,
            (List::Ordinals { .. }, Presence::Absent) => is_settled,
            (List::Ordinals { .. }, Presence::Guessed) => is_late,
            (List::Ordinals { .. }, Presence::Configured) => has_majority,
            _ => false,
        };
        let missing = self.silent.iter().filter(|(_, presence)| !is_excused(*presence));
        let mut reasons: Vec<&str> = missing.map(|(reason, _)| reason.as_str()).collect();
        // The pods of a stateful set are known without the API.
        let is_ordinal = matches!(self.rule.list, List::Ordinals { .. });
        if !is_ordinal || !reasons.is_empty() {
            reasons.extend(self.source_error.as_deref());
        }
        if !reasons.is_empty() {
            return Err(reasons.join("; "));
        }
        if let Some(size) = self.rule.n_parallel.filter(|size| 2 * n <= *size) {
            let cause = self.source_error.as_ref().map(|error| format!(" ({error})"));
            return Err(format!(
                "only {n} of the {size} pods of target_cluster_size_hint have answered{}, and the \
                 others may hold the cluster; if the pods start one by one, set \
                 cluster_formation.k8s.ordered_start = true",
                cause.unwrap_or_default()
            ));
        }
        match self.rule.list {
            List::Dns { size: Some(size) } if n < size && !(is_late && 2 * n > size) => {
                Err(format!("DNS lists {n} of the expected {size} nodes"))
            }
            List::Dns { size: None } if !(is_late || n > 1 && is_settled) => {
                Err(format!("DNS lists {n} nodes, and may list more soon"))
            }
            List::Pods { lists_this_pod: false, .. } if !is_late => {
                Err("the Kubernetes service does not list this pod".into())
            }
            List::Pods { size, .. } if size.is_none_or(|size| n < size) && !is_settled => {
                Err(format!("the Kubernetes service lists {n} pods, and may list more soon"))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::standing::Member;

    const PATIENCE: u64 = 30;

    fn rank(host: &str) -> Rank {
        Rank { is_unlisted: false, address: host.into(), name: host.into() }
    }

    /// Returns the step of the node `b` after `seconds`, with `Wait` for every reason.
    fn step(list: &List, answers: &[(&str, Role)], silent: &[Presence], seconds: u64) -> String {
        step_among(None, list, answers, silent, seconds)
    }

    fn step_among(
        n_parallel: Option<usize>,
        list: &List,
        answers: &[(&str, Role)],
        silent: &[Presence],
        seconds: u64,
    ) -> String {
        let patience = Some(Duration::from_secs(PATIENCE));
        let answer = |(host, role): &(&str, Role)| {
            ((*host).to_owned(), Standing { rank: rank(host), role: role.clone() })
        };
        let survey = Survey {
            rule: Rule { list: list.clone(), patience, n_parallel },
            source_error: None,
            answers: answers.iter().map(answer).collect(),
            silent: silent.iter().map(|presence| ("silent".to_owned(), *presence)).collect(),
        };
        match decide(&survey, &rank("b"), Duration::from_secs(seconds)) {
            Step::Wait(_) => "Wait".into(),
            step => format!("{step:?}").replace('"', ""),
        }
    }

    #[test]
    fn fixed_list_needs_every_answer_or_a_late_majority_under_its_first_node() {
        let (first, other) = (List::Fixed { is_first: true }, List::Fixed { is_first: false });
        let (c, silent) = ([("c", Role::New)], [Presence::Configured; 2]);
        assert_eq!(step(&first, &c, &[], 0), "Create");
        assert_eq!(step(&other, &[("a", Role::New)], &[], 0), "Wait");
        assert_eq!(step(&first, &[], &silent, 10_000), "Wait");
        assert_eq!(step(&first, &[], &silent[..1], 10_000), "Wait");
        assert_eq!(step(&first, &c, &silent[..1], PATIENCE - 1), "Wait");
        assert_eq!(step(&first, &c, &silent[..1], PATIENCE), "Create");
        assert_eq!(step(&other, &c, &silent[..1], PATIENCE), "Wait");
        assert_eq!(step(&first, &[("c", Role::Busy)], &[], PATIENCE), "Wait");
    }

    #[test]
    fn existing_cluster_or_data_comes_before_a_new_cluster() {
        let list = List::Fixed { is_first: true };
        let member =
            |has_leader| Role::Member(Member { cluster: "1".into(), nodes: vec![1], has_leader });
        let members = [("c", member(true)), ("d", member(false)), ("e", Role::Standalone)];
        assert_eq!(step(&list, &members, &[Presence::Configured], 0), "Join(c)");
        let brokers = [("e", Role::Standalone), ("d", Role::Standalone), ("c", Role::New)];
        assert_eq!(step(&list, &brokers, &[], 0), "Invite(d)");
    }

    #[test]
    fn only_the_seed_pod_creates_and_only_missing_pods_are_not_awaited() {
        let seed = List::Ordinals { seed: None };
        assert_eq!(step(&seed, &[("a", Role::New)], &[], 0), "Create");
        assert_eq!(step(&seed, &[], &[Presence::Absent], 0), "Wait");
        assert_eq!(step(&seed, &[], &[Presence::Absent], SETTLE.as_secs()), "Create");
        assert_eq!(step(&seed, &[], &[Presence::Guessed], PATIENCE - 1), "Wait");
        assert_eq!(step(&seed, &[], &[Presence::Guessed], PATIENCE), "Create");
        assert_eq!(step(&seed, &[], &[Presence::Configured], 10_000), "Wait");
        let other = List::Ordinals { seed: Some("z".into()) };
        assert_eq!(step(&other, &[("z", Role::New)], &[], 10_000), "Wait");
        assert_eq!(step(&other, &[("z", Role::Standalone)], &[], 0), "Invite(z)");
    }

    #[test]
    fn pods_that_start_in_parallel_need_answers_from_a_majority() {
        let (seed, absent) = (List::Ordinals { seed: None }, [Presence::Absent; 3]);
        let (c, guessed) = ([("c", Role::New)], [Presence::Guessed; 2]);
        assert_eq!(step_among(Some(1), &seed, &[], &[], 0), "Create");
        assert_eq!(step_among(Some(2), &seed, &[], &absent[..1], 10_000), "Wait");
        assert_eq!(step_among(Some(3), &seed, &[], &absent[..2], 10_000), "Wait");
        assert_eq!(step_among(Some(3), &seed, &[], &guessed, 10_000), "Wait");
        assert_eq!(step_among(Some(3), &seed, &c, &absent[..1], 0), "Wait");
        assert_eq!(step_among(Some(3), &seed, &c, &absent[..1], SETTLE.as_secs()), "Create");
        assert_eq!(step_among(Some(5), &seed, &c, &absent, 10_000), "Wait");
        let pods = List::Pods { size: Some(3), lists_this_pod: true };
        assert_eq!(step_among(Some(3), &pods, &[], &[], 10_000), "Wait");
        assert_eq!(step_among(Some(3), &pods, &c, &[], SETTLE.as_secs()), "Create");
    }

    #[test]
    fn incomplete_listing_is_given_time() {
        let c = [("c", Role::New)];
        assert_eq!(step(&List::Dns { size: Some(2) }, &c, &[], 0), "Create");
        assert_eq!(step(&List::Dns { size: Some(3) }, &c, &[], PATIENCE - 1), "Wait");
        assert_eq!(step(&List::Dns { size: Some(3) }, &[], &[], 10_000), "Wait");
        assert_eq!(step(&List::Dns { size: None }, &[], &[], PATIENCE - 1), "Wait");
        assert_eq!(step(&List::Dns { size: None }, &c, &[], SETTLE.as_secs()), "Create");
        let pods = |lists_this_pod| List::Pods { size: Some(3), lists_this_pod };
        assert_eq!(step(&pods(true), &[], &[], 0), "Wait");
        assert_eq!(step(&pods(true), &[], &[], SETTLE.as_secs()), "Create");
        assert_eq!(step(&pods(false), &[], &[], SETTLE.as_secs()), "Wait");
    }
}
