//! How a proposer collects votes: none is overlooked, though not each of them wakes it.

use dkvs_proto::message::Answer;
use dkvs_proto::message::client::ClientAnswer;
use dkvs_proto::message::register::{Action, Outcome, Voted};
use dkvs_testkit::network::Link;
use tokio::time::{sleep, timeout};

use crate::helpers::register_stage::{play, prepare};
use crate::helpers::stage::{A_MOMENT, index, key_of, layout};

#[test]
fn a_missed_quorum_names_the_only_owner_that_has_accepted() {
    play(layout(3, "ABC"), async |stage, client| {
        let key = key_of("ABC");
        client.register(1, &key).set("old").await.unwrap();
        stage.link('A', "BC", Link::Cut);
        let answer = stage.propose('A', &key, vec![Action::Settle]).await;
        let voters = vec![index(&stage.ring('A').await, 'A')];
        let missed = Outcome::NoQuorum { was_proposed: false, voters, refusals: Vec::new() };
        assert_eq!(answer, Answer::Client(ClientAnswer::Proposed(vec![missed])));
    });
}

#[test]
fn a_single_refusal_ends_a_phase_while_all_other_owners_are_silent() {
    play(layout(3, "ABC"), async |stage, client| {
        let key = key_of("ABC");
        let register = client.register(1, &key);
        register.set("old").await.unwrap();
        sleep(A_MOMENT).await;
        stage.vote('B', &key, prepare(100)).await;
        "AC".chars().for_each(|server| stage.disk(server).hold_commits(true));
        assert!(timeout(A_MOMENT, stage.rewrite('A', &key)).await.is_err());
        let voted = stage.vote('B', &key, prepare(100)).await;
        assert!(matches!(voted, Voted::TooLate(_)), "A has begun a higher round: {voted:?}");
    });
}
