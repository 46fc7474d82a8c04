//! Paxos, with competing proposers and lost messages.

use std::collections::{BTreeMap, BTreeSet};

use dkvs_core::membership::paxos::{Ballot, TooLate, Votes, chosen, is_enough};
use dkvs_core::membership::view::{Layout, View};
use dkvs_core::ring::servers;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};

const VOTERS: usize = 3;

/// Any view that differs from the others.
fn view(number: usize) -> View {
    let servers = servers::parse(&format!("a {} 1", 1 + number), "").expect("a valid list");
    View::first(Layout::new(servers))
}

/// One proposer's attempt.
struct Attempt {
    ballot: Ballot,
    own: View,
    promises: BTreeMap<usize, Option<(Ballot, View)>>,
    proposed: Option<View>,
    accepted: BTreeSet<usize>,
}

impl Attempt {
    fn new(own: View, after: Ballot, random: &mut StdRng) -> Self {
        let ballot = after.next(random.next_u64());
        Self { ballot, own, promises: BTreeMap::new(), proposed: None, accepted: BTreeSet::new() }
    }

    /// Asks one voter. Returns the view if it is decided now.
    fn ask(&mut self, voter: usize, votes: &mut Votes, is_answered: bool) -> Result<Option<View>, TooLate> {
        if let Some(view) = &self.proposed {
            votes.accept(self.ballot, view.clone())?;
            if is_answered {
                self.accepted.insert(voter);
            }
            return Ok(is_enough(self.accepted.len(), VOTERS, 0).then(|| view.clone()));
        }
        let accepted = votes.promise(self.ballot)?.cloned();
        if is_answered {
            self.promises.insert(voter, accepted);
        }
        if is_enough(self.promises.len(), VOTERS, 0) {
            self.proposed = Some(chosen(self.promises.values().cloned(), self.own.clone()));
        }
        Ok(None)
    }
}

#[test]
fn rival_proposers_never_decide_two_views() {
    let mut several = 0;
    for seed in 0..3_000 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut voters: Vec<Votes> = vec![Votes::default(); VOTERS];
        let mut attempts: Vec<Attempt> =
            (0..3).map(|number| Attempt::new(view(number), Ballot::default(), &mut random)).collect();
        let mut decided: Vec<View> = Vec::new();
        for _ in 0..60 {
            let (proposer, voter) = (random.random_range(0..3), random.random_range(0..VOTERS));
            match attempts[proposer].ask(voter, &mut voters[voter], random.random_bool(0.8)) {
                Ok(view) => decided.extend(view),
                Err(TooLate(later)) => attempts[proposer] = Attempt::new(view(proposer), later, &mut random),
            }
        }
        assert!(decided.windows(2).all(|pair| pair[0] == pair[1]), "seed {seed}");
        several += usize::from(decided.len() > 1);
    }
    assert!(several > 500, "proposers hear of decided views: {several}");
}

#[test]
fn lost_servers_count_until_they_are_too_many() {
    let needed =
        |servers, lost| (0..).find(|&votes| is_enough(votes, servers, lost)).expect("some number is enough");
    assert_eq!([needed(1, 0), needed(3, 0), needed(4, 0)], [1, 2, 3]);
    assert_eq!([needed(3, 1), needed(5, 2)], [2, 3], "lost servers have no vote, and still count");
    assert_eq!([needed(2, 1), needed(3, 2), needed(5, 3), needed(6, 3)], [1, 1, 2, 2]);
}
