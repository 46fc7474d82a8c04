//! Puts, told as stories. The first line names the coordinator and the owners in order of preference. In a sloppy put,
//! the fallbacks follow a bar.

use std::collections::BTreeSet;

use dkvs_core::causal::version::{Actor, Dot};
use dkvs_core::quorum::scope::{Numbers, Quorums, Scope, Scoped};
use dkvs_core::quorum::slots::{Needed, Slots};
use dkvs_core::quorum::write::{Write, WriteStep};
use dkvs_core::quorum::{Answer, Progress, Quorum};
use dkvs_core::ring::position::{Partition, Position};
use dkvs_core::ring::servers::{self, ServerIndex};
use dkvs_core::ring::{Node, Ring};

use crate::core::story::{name, names, number, play, server};

const STORIES: &[(&str, &str)] = &[
    // ------------------------------------------------------------------------------------------- strict puts
    (
        "the client is answered at the second copy, and the third owner may take its time",
        "
        A puts to A B C, W = 2   -> merge B, merge C
        A acks                   ->
        C acks                   -> answer ok from A C
        B acks                   -> done
    ",
    ),
    (
        "the coordinator's own copy may come last",
        "
        A puts to A B C, W = 2   -> merge B, merge C
        B acks                   ->
        C acks                   -> answer ok from B C
        A acks                   -> done
    ",
    ),
    (
        "an owner that fails gets its hint at once, also before the answer",
        "
        A puts to A B C, W = 2   -> merge B, merge C
        B fails                  -> hint B
        A acks                   ->
        C acks                   -> answer ok from A C, done
    ",
    ),
    (
        "an owner that is waited for gets its hint when the time is up",
        "
        A puts to A B C, W = 2   -> merge B, merge C
        A acks                   ->
        B acks                   -> answer ok from A B
        time is up               -> hint C, done
    ",
    ),
    (
        "W = 1 is reached by the own copy, and the others still get the record",
        "
        C puts to A B C, W = 1   -> merge A, merge B
        C acks                   -> answer ok from C
        A fails                  -> hint A
        B acks                   -> done
    ",
    ),
    (
        "the client hears that W cannot be reached as soon as that is certain",
        "
        A puts to A B C, W = 3   -> merge B, merge C
        B fails                  -> answer unknown from nobody, hint B
        A acks                   ->
        C acks                   -> done
    ",
    ),
    (
        "the client hears at the end of its time that too few have answered",
        "
        A puts to A B C, W = 2   -> merge B, merge C
        A acks                   ->
        time is up               -> answer unknown from A, hint B, hint C, done
    ",
    ),
    (
        "a failure of the own disk is no failure of the put, and no hint is kept for the coordinator",
        "
        A puts to A B C, W = 2   -> merge B, merge C
        A fails                  ->
        B acks                   ->
        C acks                   -> answer ok from B C, done
    ",
    ),
    (
        "an own commit that takes longer than the put is not waited for",
        "
        A puts to A B C, W = 2   -> merge B, merge C
        time is up               -> answer unknown from nobody, hint B, hint C, done
    ",
    ),
    (
        "an acknowledgement counts although its owner was given up",
        "
        A puts to A B C, W = 2   -> merge B, merge C
        B fails                  -> hint B
        B acks                   ->
        A acks                   -> answer ok from A B
        C acks                   -> done
    ",
    ),
    (
        "nobody stands in in a strict put",
        "
        B is down                ->
        A puts to A B C, W = 3   -> merge B, merge C
        others may stand in      ->
        B fails                  -> answer unknown from nobody, hint B
    ",
    ),
    // ------------------------------------------------------------------------------------------- sloppy puts
    (
        "the next server stands in at once for an owner that is down",
        "
        B is down                     ->
        A puts to A B C | D E, W = 3  -> merge B, merge C, D for B
        A acks                        ->
        D acks for B                  ->
        C acks                        -> answer ok from A C and D for B
        time is up                    -> hint B, done
    ",
    ),
    (
        "an owner that answers after all counts itself",
        "
        B is down                     ->
        A puts to A B C | D E, W = 3  -> merge B, merge C, D for B
        A acks                        ->
        D acks for B                  ->
        B acks                        ->
        C acks                        -> answer ok from A B C, done
    ",
    ),
    (
        "a server stands in for an owner that fails, and the next one when it fails too",
        "
        A puts to A B C | D E, W = 3  -> merge B, merge C
        B fails                       -> D for B, hint B
        D fails for B                 -> E for B
        A acks                        ->
        C acks                        ->
        E acks for B                  -> answer ok from A C and E for B, done
    ",
    ),
    (
        "a put fails early when no server is left to stand in",
        "
        D is down                     ->
        A puts to A B C | D E, W = 3  -> merge B, merge C
        B fails                       -> E for B, hint B
        C fails                       -> answer unknown from nobody, hint C
    ",
    ),
    (
        "others stand in for owners that have said nothing for a while",
        "
        A puts to A B C | D E F, W = 2  -> merge B, merge C
        A acks                          ->
        others may stand in             -> D for B, E for C
        E acks for C                    -> answer ok from A and E for C
        B acks                          ->
        time is up                      -> hint C, done
    ",
    ),
    (
        "nobody is asked to stand in after the answer",
        "
        A puts to A B C | D E, W = 1  -> merge B, merge C
        A acks                        -> answer ok from A
        others may stand in           ->
        B fails                       -> hint B
    ",
    ),
    (
        "only the server that was asked can stand in",
        "
        B is down                     ->
        A puts to A B C | D E, W = 2  -> merge B, merge C, D for B
        E acks for B                  ->
        D acks for C                  ->
        A acks                        ->
        D acks for B                  -> answer ok from A and D for B
    ",
    ),
    // ------------------------------------------------------------- coordinated by a server that owns nothing
    (
        "a server that owns nothing stands in for the first owner, and others for the silent rest",
        "
        E puts to A B C | D E F, W = 2  -> merge A, merge B, merge C, D for B, F for C
        E acks                          ->
        F acks for C                    -> answer ok from E for A and F for C
        time is up                      -> hint B, hint C, done
    ",
    ),
    (
        "the hint in which such a server has made the event is the only one for the first owner",
        "
        E puts to A B C | E, W = 1      -> merge A, merge B, merge C
        A fails                         ->
        E acks                          -> answer ok from E for A
        B fails                         -> hint B
        C fails                         -> hint C, done
    ",
    ),
    (
        "another server stands in when the own hint cannot be written, and the client hears of it",
        "
        E puts to A B C | D E, W = 1    -> merge A, merge B, merge C, D for B
        E fails                         ->
        D fails for B                   ->
        time is up                      -> answer unknown from nobody, hint B, hint C, done
    ",
    ),
    // -------------------------------------------------------------------------------------------- blind puts
    (
        "a blind put replaces what other owners held, and only then is the client answered",
        "
        A puts blindly to A B C, W = 2  -> merge B, merge C
        A acks                          ->
        B acks and had 1 2              -> second event over 1 2
        second event                    -> merge B, merge C
        A acks                          ->
        B acks                          -> answer ok from A B
        C acks                          -> done
    ",
    ),
    (
        "values are collected from all owners that have acknowledged by then, and from stand-ins",
        "
        C is down                             ->
        A puts blindly to A B C | D E, W = 3  -> merge B, merge C, D for C
        D acks for C and had 7                ->
        B acks and had 1                      ->
        A acks                                -> second event over 1 7
        second event                          -> merge B, merge C, D for C
    ",
    ),
    (
        "a put with a context leaves beside it what it has not seen",
        "
        A puts to A B C, W = 2          -> merge B, merge C
        A acks                          ->
        B acks and had 1                -> answer ok from A B
    ",
    ),
    (
        "there is one second event at most, and none after the answer",
        "
        A puts blindly to A B C, W = 2  -> merge B, merge C
        A acks                          ->
        B acks and had 1                -> second event over 1
        second event                    -> merge B, merge C
        B acks and had 2                ->
        A acks                          -> answer ok from A B
        C acks and had 3                -> done
    ",
    ),
    (
        "an owner that names values after the answer changes nothing",
        "
        A puts blindly to A B C, W = 2  -> merge B, merge C
        A acks                          ->
        B acks                          -> answer ok from A B
        C acks and had 3                -> done
    ",
    ),
    (
        "the second round gives hints of its own",
        "
        A puts blindly to A B C, W = 2  -> merge B, merge C
        C fails                         -> hint C
        A acks                          ->
        B acks and had 1                -> second event over 1
        second event                    -> merge B, merge C
        A acks                          ->
        C fails                         -> hint C
        B acks                          -> answer ok from A B, done
    ",
    ),
    (
        "the outcome is unknown without the second event, and the first record goes on to the rest",
        "
        A puts blindly to A B C, W = 2  -> merge B, merge C
        A acks                          ->
        B acks and had 1                -> second event over 1
        second event fails              -> answer unknown from nobody
        C fails                         -> hint C, done
    ",
    ),
    (
        "the time ends while the second event is under way: the rest gets its record in hints",
        "
        A puts blindly to A B C, W = 2  -> merge B, merge C
        A acks                          ->
        B acks and had 1                -> second event over 1
        time is up                      -> answer unknown from nobody
        second event                    -> hint B, hint C, done
    ",
    ),
    (
        "the time ends before the second event was begun",
        "
        A puts blindly to A B C, W = 2  -> merge B, merge C
        A acks                          ->
        time is up just when B acks and had 1 -> answer unknown from nobody, hint C, done
    ",
    ),
    // ------------------------------------------------------------------------------------- servers come and go
    (
        "copies are counted anew when the servers change",
        "
        A puts to A B C, W = 2          -> merge B, merge C
        B acks                          ->
        servers change to A C D, W = 2  -> merge C, merge D
        A acks                          ->
        D acks                          -> answer ok from A D
        C fails                         -> hint C, done
    ",
    ),
    (
        "after the answer, a change of servers brings no second event: the value may be newer than the put",
        "
        A puts blindly to A B C, W = 2  -> merge B, merge C
        A acks                          ->
        B acks                          -> answer ok from A B
        servers change to A B D, W = 2  -> merge B, merge D
        A acks                          ->
        B acks and had 1                ->
        D acks                          -> done
    ",
    ),
    (
        "the second event that a change of servers has interrupted is made later",
        "
        A puts blindly to A B C, W = 2  -> merge B, merge C
        A acks                          ->
        B acks and had 1                -> second event over 1
        servers change to A B D, W = 2  -> merge B, merge D
        A acks                          ->
        B acks and had 1                -> second event over 1
        second event                    -> merge B, merge D
        A acks                          ->
        D acks                          -> answer ok from A D
    ",
    ),
    // ------------------------------------------------------------------------------------------- datacenters
    (
        "the record crosses once, and the relay answers for its datacenter",
        "
        A puts to A B C and D E F     -> merge B, merge C, relay D
        A acks                        ->
        B acks                        ->
        C acks                        ->
        the relay names D F           -> answer ok from A B C D F, done
    ",
    ),
    (
        "the owners behind a relay that fails are asked directly",
        "
        D is down                     ->
        A puts to A B C and D E F     -> merge B, merge C, relay E
        E fails                       -> merge D, merge F, hint E
    ",
    ),
    (
        "an owner is asked directly if the relay names too few",
        "
        A puts to A B C and D E F     -> merge B, merge C, relay D
        A acks                        ->
        B acks                        ->
        the relay names D             -> merge E, merge F
        F acks                        -> answer ok from A B D F
    ",
    ),
];

#[test]
fn puts_go_as_their_stories_say() {
    for (title, story) in STORIES {
        let mut put = None;
        let mut down = BTreeSet::new();
        play(title, story, |event| {
            match event {
                [server, "is", "down"] => drop(down.insert(self::server(server))),
                [coordinator, "puts", rest @ ..] => put = Some(Put::new(server(coordinator), rest)),
                event => put.as_mut().expect("the put comes first").tell(event),
            }
            put.iter_mut().flat_map(|put| put.steps(&down)).collect()
        });
    }
}

struct Put {
    coordinator: ServerIndex,
    write: Write<()>,
}

impl Put {
    /// `[blindly] to A B C [| D E], W = 2`
    fn new(coordinator: ServerIndex, words: &[&str]) -> Self {
        if words.contains(&"and") {
            return Self::in_two_datacenters(coordinator);
        }
        let is_blind = words.first() == Some(&"blindly");
        let (slots, w) = Self::owners(coordinator, &words[usize::from(is_blind)..]);
        Self { coordinator, write: Write::new(slots, w, coordinator, is_blind) }
    }

    /// `to A B C and D E F`, in the scope `each`.
    fn in_two_datacenters(coordinator: ServerIndex) -> Self {
        let list = servers::parse("a 1 1 eu/\nb 1 1 eu/\nc 1 1 eu/\nd 1 1 us/\ne 1 1 us/\nf 1 1 us/", "")
            .expect("a list");
        let node = |byte: u8| Node {
            token: Position::from_bytes([byte + 1; 20]),
            server: ServerIndex::new(byte.into()),
        };
        let ring = Ring::with_tokens(list, (0..6).map(node).collect());
        let scoped = Scoped { scope: Scope::Each, home: Some(0) };
        let quorums = Quorums::of(&ring, scoped, Numbers::default(), None).expect("default quorums");
        let first = Partition::all().next().expect("a partition");
        let slots = Slots::of(&ring, first, &quorums, None).relayed_from(scoped.home);
        Self {
            coordinator,
            write: Write::new(slots, Needed::in_counts(&quorums, Quorum::w), coordinator, false),
        }
    }

    /// `to A B C [| D E], W = 2`
    fn owners(coordinator: ServerIndex, words: &[&str]) -> (Slots, usize) {
        let ["to", servers @ .., "W", "=", w] = words else { panic!("{words:?} do not name owners and W") };
        let preference =
            servers.iter().filter(|word| **word != "|").map(|word| server(word.trim_matches(',')));
        let preference: Vec<_> = preference.collect();
        let mut slots = match servers.iter().position(|word| *word == "|") {
            Some(n) => Slots::sloppy(&preference, n, coordinator),
            None => Slots::strict(&preference),
        };
        slots.take_over(coordinator);
        (slots, number(w))
    }

    fn tell(&mut self, event: &[&str]) {
        let write = &mut self.write;
        match event {
            ["time", "is", "up"] => write.time_is_up(),
            ["time", "is", "up", "just", "when", rest @ ..] => {
                write.time_is_up();
                self.tell(rest);
            }
            ["others", "may", "stand", "in"] => write.impatient(),
            ["the", "relay", "names", holders @ ..] => {
                write.relayed(&Vec::from_iter(holders.iter().copied().map(server)), &[]);
            }
            ["second", "event"] => write.second_event_made(),
            ["second", "event", "fails"] => write.second_event_failed(()),
            ["servers", "change", rest @ ..] => {
                let (slots, w) = Self::owners(self.coordinator, rest);
                write.moved(slots, w, self.coordinator);
            }
            [who, "acks"] if server(who) == self.coordinator => write.own_copy(Ok(())),
            [who, "fails"] if server(who) == self.coordinator => write.own_copy(Err(())),
            [owner, "acks"] => write.acked(server(owner), &[]),
            [owner, "acks", "and", "had", values @ ..] => write.acked(server(owner), &dots(values)),
            [owner, "fails"] => write.failed(server(owner), ()),
            [who, "acks", "for", owner] => write.stood_in(server(owner), server(who), &[]),
            [who, "acks", "for", owner, "and", "had", values @ ..] => {
                write.stood_in(server(owner), server(who), &dots(values));
            }
            [who, "fails", "for", owner] => write.stand_in_failed(server(owner), server(who)),
            _ => panic!("{event:?} is no event"),
        }
    }

    fn steps(&mut self, down: &BTreeSet<ServerIndex>) -> Vec<String> {
        let mut steps = Vec::new();
        loop {
            let step = match self.write.next(|server| !down.contains(&server)) {
                WriteStep::Merge(owner) => format!("merge {}", name(owner)),
                WriteStep::StandIn { owner, server } => format!("{} for {}", name(server), name(owner)),
                WriteStep::SecondEvent(values) => {
                    let values = values.iter().map(|dot| dot.actor.incarnation.to_string());
                    format!("second event over {}", values.collect::<Vec<_>>().join(" "))
                }
                WriteStep::Answer => self.report(),
                WriteStep::Relay(owner) => format!("relay {}", name(owner)),
                WriteStep::Hint(owner) => format!("hint {}", name(owner)),
                WriteStep::Wait => return steps,
                WriteStep::Done => "done".into(),
            };
            let is_done = step == "done";
            steps.push(step);
            if is_done {
                return steps;
            }
        }
    }

    /// `answer ok from A and D for B`, `answer unknown from A`.
    fn report(&self) -> String {
        let outcome = match self.write.progress() {
            Progress::Pending => "too early",
            Progress::Reached => "ok",
            Progress::Unreachable => "unknown",
        };
        let acked =
            names(self.write.answers().filter(|(_, answer)| *answer == Answer::Ok).map(|(who, _)| who));
        let stand_ins =
            self.write.stand_ins().map(|(owner, who)| format!("{} for {}", name(who), name(owner)));
        let by = [acked].into_iter().chain(stand_ins).filter(|text| !text.is_empty()).collect::<Vec<_>>();
        format!("answer {outcome} from {}", if by.is_empty() { "nobody".into() } else { by.join(" and ") })
    }
}

/// Values with these numbers, each by another server.
fn dots(values: &[&str]) -> Vec<Dot> {
    let dot = |incarnation| Dot { actor: Actor { incarnation, epoch: 1 }, counter: 1 };
    values.iter().map(|value| dot(number(value))).collect()
}

/// Reports name the reason of each failure, also of the coordinator's own part.
#[test]
fn a_report_names_each_owner_and_why_it_failed() {
    let [a, b, c, d] = ["A", "B", "C", "D"].map(server);
    let mut put = Write::new(Slots::strict(&[a, b, c]), 3, a, true);
    put.failed(c, "no address");
    put.own_copy(Ok(()));
    let answers: Vec<_> = put.answers().collect();
    assert_eq!(answers, [(a, Answer::Ok), (b, Answer::Waiting), (c, Answer::Failed(&"no address"))]);

    let mut slots = Slots::sloppy(&[a, b, d], 1, d);
    assert_eq!(slots.take_over(d), Some(a));
    let mut put = Write::new(slots, 1, d, true);
    put.own_copy(Err("disk full"));
    assert_eq!(put.answers().collect::<Vec<_>>(), [(a, Answer::Waiting), (d, Answer::Failed(&"disk full"))]);

    let mut put = Write::new(Slots::strict(&[a, b]), 1, a, true);
    put.acked(b, &dots(&["1"]));
    put.second_event_failed("disk full");
    assert_eq!(
        put.answers().collect::<Vec<_>>(),
        [(a, Answer::Failed(&"disk full"))],
        "B has the first record"
    );
}

#[test]
fn a_coordinator_that_has_lost_the_key_does_not_count_as_a_stand_in() {
    let [a, b, c] = [0, 1, 2].map(ServerIndex::new);
    let mut write = Write::<()>::new(Slots::sloppy(&[a, b, c], 1, a), 1, a, true);
    write.moved(Slots::sloppy(&[b, a, c], 1, a), 1, a);
    write.impatient();
    assert_eq!(write.next(|_| true), WriteStep::Merge(b));
    assert_eq!(write.next(|_| true), WriteStep::StandIn { owner: b, server: c });
    write.own_copy(Ok(()));
    assert_eq!(write.next(|_| true), WriteStep::Wait);
}
