//! Plays a story. Each line has an event and the steps that must follow.
//!
//! ```text
//!   B acks     -> answer ok from A B
//!   C fails    -> hint C, done
//! ```
//! On a mismatch, the test fails and prints the story as it actually ran, ready to diff or copy.

use std::str::FromStr;

use dkvs_core::ring::servers::ServerIndex;

/// Tells `act` each line's event, and compares the steps that it returns.
pub(crate) fn play(title: &str, story: &str, mut act: impl FnMut(&[&str]) -> Vec<String>) {
    let lines: Vec<_> = story.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let width = lines.iter().map(|line| event(line).len()).max().unwrap_or_default();
    let really: Vec<_> = lines
        .iter()
        .map(|line| {
            let steps = act(&event(line).split_whitespace().collect::<Vec<_>>()).join(", ");
            format!("{:width$} -> {steps}", event(line)).trim_end().to_owned()
        })
        .collect();
    let is_as_told = |(line, really): (&&str, &String)| steps(line) == steps(really);
    assert!(lines.iter().zip(&really).all(is_as_told), "{title}: it went so:\n{}\n", really.join("\n"));
}

fn event(line: &str) -> &str {
    line.split("->").next().unwrap_or_default().trim()
}

fn steps(line: &str) -> &str {
    line.split_once("->").map_or("", |(_, steps)| steps.trim())
}

/// The number that a word is.
pub(crate) fn number<N: FromStr>(word: &str) -> N {
    word.parse().unwrap_or_else(|_| panic!("{word:?} is no number"))
}

/// The server with this letter: `A` is number 0.
pub(crate) fn server(name: &str) -> ServerIndex {
    match name.as_bytes() {
        [letter @ b'A'..=b'Z'] => ServerIndex::new(u16::from(letter - b'A')),
        _ => panic!("{name:?} is no server"),
    }
}

/// The letter of a server.
pub(crate) fn name(server: ServerIndex) -> char {
    char::from(b'A' + u8::try_from(server.number()).expect("stories have few servers"))
}

/// The letters of some servers, with spaces between.
pub(crate) fn names(servers: impl IntoIterator<Item = ServerIndex>) -> String {
    servers.into_iter().map(|server| name(server).to_string()).collect::<Vec<_>>().join(" ")
}
