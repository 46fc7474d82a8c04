//! Failover between coordinators. Each story ends with the operation's outcome.

use dkvs_core::quorum::route::{End, Route, RouteReply};

use crate::core::story::{name, play, server};

const STORIES: &[(&str, &str)] = &[
    // ------------------------------------------------------------------------------------------------ writes
    (
        "the first server that coordinates a write ends it",
        "
        write to A B C                     -> ask A
        A coordinates it                   -> final
    ",
    ),
    (
        "a write goes on from servers that cannot take it, and from those that are not there",
        "
        write to A B C                     -> ask A
        A is overloaded                    -> ask B
        B is not there                     -> ask C
        C coordinates it                   -> final
    ",
    ),
    (
        "a write that no server can take is not done",
        "
        write to A B                       -> ask A
        A is overloaded                    -> ask B
        B is not there                     -> not done
    ",
    ),
    (
        "a silent server will not begin the write any more, so the next one may do it, perhaps again",
        "
        write to A B                       -> ask A
        A is silent                        -> ask B
        B coordinates it                   -> final, maybe done twice
    ",
    ),
    (
        "no other server is asked while one may still begin the write",
        "
        write to A B C                     -> ask A
        A breaks the connection            -> may begin
    ",
    ),
    (
        "a refusal is final if no server before may have done the write",
        "
        write to A B                       -> ask A
        A is not there                     -> ask B
        B refuses it                       -> final
    ",
    ),
    (
        "a refusal proves nothing if a server before may have done the write",
        "
        write to A B C                     -> ask A
        A is silent                        -> ask B
        B refuses it                       -> may begin
    ",
    ),
    (
        "a server that was restarted speaks for its new process only",
        "
        write to A B                       -> ask A
        A is restarted and refuses it      -> may begin
    ",
    ),
    (
        "servers may be at work for a process that has ended",
        "
        write to A B                       -> ask A
        A is restarted and is overloaded   -> may begin
    ",
    ),
    (
        "a write may have been done by a server that has ended and by the one after it",
        "
        write to A B                       -> ask A
        A is restarted and coordinates it  -> final, maybe done twice
    ",
    ),
    (
        "nobody knows what a server has done that answers another question",
        "
        write to A B                       -> ask A
        A talks nonsense                   -> ask B
        B is overloaded                    -> maybe done
    ",
    ),
    // ------------------------------------------------------------------------------------------------- reads
    (
        "a read goes to the next server whatever came of the one before",
        "
        read from A B C D E                -> ask A
        A is overloaded                    -> ask B
        B is silent                        -> ask C
        C breaks the connection            -> ask D
        D talks nonsense                   -> ask E
        E is not there                     -> not done
    ",
    ),
    (
        "a refusal of a read is final at any time",
        "
        read from A B C                    -> ask A
        A is silent                        -> ask B
        B refuses it                       -> final
    ",
    ),
];

#[test]
fn operations_go_from_server_to_server_as_their_stories_say() {
    for (title, story) in STORIES {
        let mut route = Route::new(Vec::new(), false);
        play(title, story, |event| {
            let is_final = match event {
                [kind @ ("write" | "read"), _, servers @ ..] => {
                    route = Route::new(servers.iter().map(|name| server(name)).collect(), *kind == "write");
                    false
                }
                [_, "is", "restarted", "and", reply @ ..] => route.heard(self::reply(reply), true),
                [_, reply @ ..] => route.heard(self::reply(reply), false),
                [] => panic!("nothing happens"),
            };
            let next = if is_final { None } else { route.next_server() };
            vec![match (next, route.end()) {
                (Some(server), _) => format!("ask {}", name(server)),
                (None, _) if is_final && route.maybe_done() => "final, maybe done twice".into(),
                (None, _) if is_final => "final".into(),
                (None, End::NotDone) => "not done".into(),
                (None, End::MaybeDone) => "maybe done".into(),
                (None, End::MayBegin) => "may begin".into(),
            }]
        });
    }
}

fn reply(words: &[&str]) -> RouteReply {
    let unanswered = |maybe_done, may_begin| RouteReply::Unanswered { maybe_done, may_begin };
    match words {
        ["coordinates", "it"] => RouteReply::Coordinated,
        ["refuses", "it"] => RouteReply::Refused,
        ["is", "overloaded"] => RouteReply::Unable,
        ["talks", "nonsense"] => RouteReply::Nonsense,
        ["is", "not", "there"] => unanswered(false, false),
        ["is", "silent"] => unanswered(true, false),
        ["breaks", "the", "connection"] => unanswered(true, true),
        _ => panic!("{words:?} is no reply"),
    }
}
