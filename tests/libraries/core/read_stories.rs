//! Gets, told as stories. The first line names the coordinator and the owners in order of preference. In a sloppy get,
//! the fallbacks follow a bar. A record is written as the writes that it covers; `0` is the empty record.

use std::collections::BTreeSet;

use bytes::Bytes;
use dkvs_core::causal::hlc::Hlc;
use dkvs_core::causal::record::{Body, OpId, Record, Write};
use dkvs_core::causal::version::{Actor, Dot, VersionVector};
use dkvs_core::quorum::read::{Read, ReadStep};
use dkvs_core::quorum::slots::Slots;
use dkvs_core::quorum::{Answer, Progress};
use dkvs_core::ring::servers::ServerIndex;

use crate::core::story::{name, names, number, play, server};

const STORIES: &[(&str, &str)] = &[
    // ------------------------------------------------------------------------------------------- strict gets
    (
        "two owners that agree are enough",
        "
        A gets from A B C, R = 2, and holds 1  -> fetch B, fetch C
        B holds 1                              -> answer 1 from A B
    ",
    ),
    (
        "with R = 1 the own record is the answer, and nobody else is asked",
        "
        A gets from A B C, R = 1, and holds 1  -> answer 1 from A
    ",
    ),
    (
        "a server that owns nothing asks all owners",
        "
        D gets from A B C, R = 2               -> fetch A, fetch B, fetch C
        C holds 1                              ->
        B holds 1                              -> answer 1 from B C
    ",
    ),
    (
        "a key that nobody has written needs no repair",
        "
        A gets from A B C, R = 2, and holds 0  -> fetch B, fetch C
        B holds 0                              -> answer 0 from A B
    ",
    ),
    (
        "an owner that has less is repaired before the answer",
        "
        A gets from A B C, R = 2, and holds 1 2  -> fetch B, fetch C
        B holds 1                                -> repair B
        B has merged it                          -> answer 1 2 from A B
    ",
    ),
    (
        "the coordinator repairs its own record as well",
        "
        A gets from A B C, R = 2, and holds 1  -> fetch B, fetch C
        B holds 2                              -> repair A, repair B
        A has merged it                        ->
        B has merged it                        -> answer 1 2 from A B
    ",
    ),
    (
        "a third owner that holds the target makes the repair needless",
        "
        A gets from A B C, R = 2, and holds 1 2  -> fetch B, fetch C
        B holds 1                                -> repair B
        C holds 1 2 3                            -> answer 1 2 from A B C
    ",
    ),
    (
        "a third owner that has less is repaired too while the get goes on",
        "
        A gets from A B C, R = 2, and holds 1 2  -> fetch B, fetch C
        B holds 1                                -> repair B
        C holds 2                                -> repair C
        B fails                                  ->
        C has merged it                          -> answer 1 2 from A C
    ",
    ),
    (
        "a get fails as soon as too few owners are left",
        "
        A gets from A B C, R = 3, and holds 1  -> fetch B, fetch C
        C fails                                -> answer unknown from A
    ",
    ),
    (
        "a repair that fails leaves too few owners",
        "
        A gets from A B C, R = 2, and holds 2  -> fetch B, fetch C
        C fails                                ->
        B holds 1                              -> repair A, repair B
        B fails                                -> answer unknown from A
    ",
    ),
    (
        "a get fails when the time is up",
        "
        A gets from A B C, R = 2, and holds 1  -> fetch B, fetch C
        time is up                             -> answer unknown from A
    ",
    ),
    (
        "a reply counts although its owner was given up",
        "
        A gets from A B C, R = 2, and holds 1  -> fetch B, fetch C
        B fails                                ->
        B holds 1                              -> answer 1 from A B
    ",
    ),
    (
        "the own record cannot be read, and the others are enough",
        "
        A gets from A B C, R = 2, and fails    -> fetch B, fetch C
        B holds 1                              ->
        C holds 1                              -> answer 1 from B C
    ",
    ),
    (
        "nobody stands in in a strict get",
        "
        B is down                              ->
        A gets from A B C, R = 3, and holds 1  -> fetch B, fetch C
        others may stand in                    ->
        B fails                                -> answer unknown from A
    ",
    ),
    // ------------------------------------------------------------------------------------------- sloppy gets
    (
        "the hints of a stand-in are part of the target, and only owners are repaired",
        "
        B is down                                    ->
        A gets from A B C | D E, R = 2, and holds 1  -> fetch B, fetch C, hints at D for B
        D keeps 2 for B                              -> repair A
        A has merged it                              -> answer 1 2 from A and D for B
    ",
    ),
    (
        "stand-ins alone may answer",
        "
        A is down                                    ->
        B is down                                    ->
        E gets from A B | D E, R = 2                 -> fetch A, fetch B, hints at E for A, hints at D for B
        E keeps 1 for A                              ->
        D keeps 0 for B                              -> answer 1 from E for A and D for B
    ",
    ),
    (
        "the next server is asked when a stand-in fails",
        "
        A gets from A B | D E, R = 2, and holds 1    -> fetch B
        B fails                                      -> hints at D for B
        D fails for B                                -> hints at E for B
        E fails for B                                -> answer unknown from A
    ",
    ),
    (
        "an owner whose own record cannot be read has a stand-in",
        "
        A gets from A B | D, R = 2, and fails        -> fetch B, hints at D for A
        D keeps 1 for A                              ->
        B holds 1                                    -> answer 1 from B and D for A
    ",
    ),
    (
        "others stand in for owners that have said nothing for a while, not for those under repair",
        "
        A gets from A B C | D E, R = 3, and holds 1  -> fetch B, fetch C
        others may stand in                          -> hints at D for B, hints at E for C
        B holds 0                                    ->
        E keeps 0 for C                              -> repair B
        B has merged it                              -> answer 1 from A B and E for C
    ",
    ),
];

#[test]
fn gets_go_as_their_stories_say() {
    for (title, story) in STORIES {
        let mut get = None;
        let mut down = BTreeSet::new();
        play(title, story, |event| {
            match event {
                [server, "is", "down"] => drop(down.insert(self::server(server))),
                [coordinator, "gets", "from", rest @ ..] => get = Some(begin(coordinator, rest)),
                event => tell(get.as_mut().expect("the get comes first"), event),
            }
            get.iter_mut().flat_map(|get| steps(get, &down)).collect()
        });
    }
}

/// `A B C [| D E], R = 2[, and holds 1 2]`
fn begin(coordinator: &str, words: &[&str]) -> Read<()> {
    let equals = words.iter().position(|word| *word == "=").expect("R is given");
    let servers = &words[..equals - 1];
    let preference = servers.iter().filter(|word| **word != "|").map(|word| server(word.trim_matches(',')));
    let preference: Vec<_> = preference.collect();
    let slots = match servers.iter().position(|word| *word == "|") {
        Some(n) => Slots::sloppy(&preference, n, server(coordinator)),
        None => Slots::strict(&preference),
    };
    let r: usize = number(words[equals + 1].trim_matches(','));
    let mut get = Read::new(slots, r, server(coordinator));
    if let [_, "and", own @ ..] = &words[equals + 1..] {
        tell(&mut get, &[&[coordinator], own].concat());
    }
    get
}

fn tell(get: &mut Read<()>, event: &[&str]) {
    match event {
        ["time", "is", "up"] => get.time_is_up(),
        ["others", "may", "stand", "in"] => get.impatient(),
        [owner, "holds", writes @ ..] => get.replied(server(owner), record(writes)),
        [owner, "has", "merged", "it"] => get.repaired(server(owner)),
        [owner, "fails"] => get.failed(server(owner), ()),
        [who, "keeps", writes @ .., "for", owner] => {
            get.stood_in(server(owner), server(who), record(writes));
        }
        [who, "fails", "for", owner] => get.stand_in_failed(server(owner), server(who)),
        _ => panic!("{event:?} is no event"),
    }
}

/// The record that knows these writes, none of which has replaced another.
fn record(writes: &[&str]) -> Record {
    let mut record = Record::new();
    for number in writes.iter().map(|write| number(write)).filter(|&number| number > 0) {
        let dot = Dot { actor: Actor { incarnation: number, epoch: 1 }, counter: 1 };
        let op = OpId { client: 1, sequence: number };
        let write = Write { op, hlc: Hlc::default(), expires: None, body: Body::Value(Bytes::new()) };
        record.event(&VersionVector::new(), dot, write);
    }
    record
}

fn steps(get: &mut Read<()>, down: &BTreeSet<ServerIndex>) -> Vec<String> {
    let mut steps = Vec::new();
    loop {
        steps.push(match get.next(|server| !down.contains(&server)) {
            ReadStep::Fetch(owner) => format!("fetch {}", name(owner)),
            ReadStep::FetchHints { owner, server } => {
                format!("hints at {} for {}", name(server), name(owner))
            }
            ReadStep::Repair(owner) => format!("repair {}", name(owner)),
            ReadStep::Wait => return steps,
            ReadStep::Answer => {
                steps.push(report(get));
                return steps;
            }
        });
    }
}

/// `answer 1 2 from A and D for B`, `answer unknown from A`.
fn report(get: &Read<()>) -> String {
    let found = match (get.progress(), get.target()) {
        (Progress::Reached, Some(target)) if target.siblings().is_empty() => "0".into(),
        (Progress::Reached, Some(target)) => {
            let writes = target.siblings().iter().map(|sibling| sibling.write.op.sequence.to_string());
            writes.collect::<Vec<_>>().join(" ")
        }
        (Progress::Unreachable, _) => "unknown".to_owned(),
        (Progress::Pending | Progress::Reached, _) => "too early".into(),
    };
    let replied = names(get.answers().filter(|(_, answer)| *answer == Answer::Ok).map(|(who, _)| who));
    let stand_ins = get.stand_ins().map(|(owner, who)| format!("{} for {}", name(who), name(owner)));
    let by = [replied].into_iter().chain(stand_ins).filter(|text| !text.is_empty()).collect::<Vec<_>>();
    format!("answer {found} from {}", if by.is_empty() { "nobody".into() } else { by.join(" and ") })
}
