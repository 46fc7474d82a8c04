//! The slowest commands and the busiest keys in `top`.

use std::time::Duration;

use dkvs::Client;
use dkvs_bulk::terminal::{aligned, escaped, grouped};
use dkvs_driver::admin::activity::{Activity, BusyKey, SlowCommand};
use dkvs_json::activity_json;

use crate::failure::Failure;
use crate::output::{OutcomeJson, Output, uptime};

/// A table's heading, and the empty line below its rows.
const FRAME_HEIGHT: usize = 2;

/// The digits of a SHA-1 that identify a script whose source the server lacks.
const SHA_LEN: usize = 6;

/// `top --json`. The client's timeout ends the wait.
pub(super) async fn write_json(client: &Client, out: &mut Output) -> Result<(), Failure> {
    let activity = client.driver().activity(Duration::MAX).await;
    // A busy server reports no activity either, but it answers a refresh.
    if activity.missing.len() == client.ring().servers().len() && client.refresh().await.is_err() {
        out.json(&OutcomeJson::of(Some(&Failure::NobodyAnswered)))?;
        out.finish()?;
        return Err(Failure::NobodyAnswered);
    }
    out.json(&activity_json(&activity))?;
    out.finish()
}

/// The lines of the tables that have rows, which share `height`. `now` is the time since 1970.
pub(super) fn tables(activity: &Activity, now: Duration, width: usize, height: usize) -> Vec<Vec<String>> {
    let keys: Vec<_> = activity.busiest.iter().map(key_row).collect();
    let keys_height = if keys.is_empty() { 0 } else { (keys.len() + FRAME_HEIGHT).min(height / 2) };
    let slowest = slowest_table(activity, now, width, height - keys_height);
    let busiest = table(&["OPS/S", "DB", "BUSIEST KEYS"], keys, width, height - slowest.len());
    [slowest, busiest].into_iter().filter(|lines| !lines.is_empty()).collect()
}

fn slowest_table(activity: &Activity, now: Duration, width: usize, height: usize) -> Vec<String> {
    let Some((first_server, _)) = activity.slowest.first() else {
        let can_say_none = activity.missing.is_empty() && height >= FRAME_HEIGHT;
        let none = "No slow Redis commands in the last two minutes";
        return if can_say_none { vec![cut(none.into(), width), String::new()] } else { Vec::new() };
    };
    let mut heading = vec!["TIME", "AGO", "DB", "SLOWEST COMMANDS"];
    let mut rows = Vec::from_iter(activity.slowest.iter().map(|(_, command)| command_row(command, now)));
    if activity.slowest.iter().any(|(server, _)| server != first_server) {
        heading.insert(0, "SERVER");
        for (row, (server, _)) in rows.iter_mut().zip(&activity.slowest) {
            row.insert(0, escaped(server.as_bytes()));
        }
    }
    table(&heading, rows, width, height)
}

fn table(heading: &[&str], mut rows: Vec<Vec<String>>, width: usize, height: usize) -> Vec<String> {
    rows.truncate(height.saturating_sub(FRAME_HEIGHT));
    if rows.is_empty() {
        return Vec::new();
    }
    rows.insert(0, heading.iter().map(ToString::to_string).collect());
    let numbers = Vec::from_iter(0..heading.len() - 1);
    aligned(&rows, &numbers).map(|line| cut(line, width)).chain([String::new()]).collect()
}

fn command_row(command: &SlowCommand, now: Duration) -> Vec<String> {
    let time = match command.duration_us {
        short @ ..10_000 => format!("{:.1} ms", short as f64 / 1e3),
        long => format!("{} ms", grouped(long / 1_000)),
    };
    let ago = uptime(now.saturating_sub(Duration::from_millis(command.time_ms)));
    vec![time, ago, command.db.to_string(), command_text(command)]
}

/// Formats a command. A script appears with its first key and its first words, since its hash or its source would fill
/// the line.
fn command_text(command: &SlowCommand) -> String {
    let mut words: Vec<String> = command.words.iter().map(|word| as_one_word(word)).collect();
    if let [name, script, key_count, rest @ ..] = &words[..]
        && name.to_lowercase().starts_with("eval")
    {
        let mut short = vec![name.clone()];
        if name.to_lowercase().starts_with("evalsha") && command.script.is_empty() {
            short.push(script.chars().take(SHA_LEN).collect());
        }
        short.extend(rest.first().filter(|_| key_count != "0").cloned());
        if !command.script.is_empty() {
            short.push(format!("({})", escaped(&command.script)));
        }
        words = short;
    }
    words.join(" ")
}

/// Quotes a word that is empty or has a space, so that its ends are visible.
fn as_one_word(word: &[u8]) -> String {
    if word.is_empty() || word.contains(&b' ') { format!("\"{}\"", escaped(word)) } else { escaped(word) }
}

fn key_row(key: &BusyKey) -> Vec<String> {
    let rate = match key.per_minute / 60 {
        ..10 => format!("{:.1}", key.per_second()),
        high => grouped(high),
    };
    vec![rate, key.space_name(), as_one_word(&key.key) + if key.is_cut { "…" } else { "" }]
}

/// Ends a line that is too wide with `…`. Each character that a terminal may show twice as wide counts twice.
fn cut(mut line: String, width: usize) -> String {
    let columns = |c: char| if c < '\u{1100}' { 1 } else { 2 };
    let mut used: usize = line.chars().map(columns).sum();
    if used <= width {
        return line;
    }
    while used >= width
        && let Some(last) = line.pop()
    {
        used -= columns(last);
    }
    line + "…"
}

#[cfg(test)]
mod tests {
    use dkvs_driver::admin::activity::KeySpace;

    use super::*;

    #[test]
    fn a_script_shows_its_queue_and_its_title_and_all_text_fits() {
        let script = SlowCommand {
            time_ms: 1_000,
            duration_us: 1_234_567,
            db: 16,
            words: vec!["evalsha".into(), "ab".repeat(20).into(), "1".into(), "bull:mail:wait".into()],
            script: "Takes the next job from the queue, and locks it".into(),
            client: String::new(),
            client_name: "".into(),
        };
        let key = BusyKey { space: KeySpace::Keys, key: "a\x1b[2J".into(), is_cut: true, per_minute: 90_000 };
        let activity =
            Activity { slowest: vec![(String::new(), script); 9], busiest: vec![key], missing: Vec::new() };
        let lines = |height| tables(&activity, Duration::from_secs(4), 80, height).concat();
        let expected = [
            "    TIME  AGO  DB  SLOWEST COMMANDS",
            "1,234 ms   3s  16  evalsha bull:mail:wait (Takes the next job from the queue, a…",
            "",
            "OPS/S    DB  BUSIEST KEYS",
            "1,500  keys  a\\x1b[2J…",
            "",
        ];
        assert_eq!(lines(6), expected);
        assert!((0..20).all(|height| lines(height).len() <= height));
        assert_eq!(cut("鍵".repeat(9), 6), "鍵鍵…");
    }

    #[test]
    fn rows_name_their_servers_if_those_differ_and_show_the_ends_of_words() {
        let set = SlowCommand {
            time_ms: 0,
            duration_us: 20_000,
            db: 1,
            words: vec!["set".into(), "a b ".into(), "".into()],
            script: "".into(),
            client: String::new(),
            client_name: "".into(),
        };
        let lines =
            |slowest| tables(&Activity { slowest, ..Activity::default() }, Duration::ZERO, 80, 24).concat();
        let two = lines(vec![("a:1".into(), set.clone()), ("b:1".into(), set)]);
        assert_eq!(two[2], r#"   b:1  20 ms   0s   1  set "a b " """#);
        assert_eq!(lines(Vec::new()), ["No slow Redis commands in the last two minutes", ""]);
    }
}
