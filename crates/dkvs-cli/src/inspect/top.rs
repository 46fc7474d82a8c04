//! `top`: a live view of the cluster. It asks all servers for their status once a second.

use std::cmp::Reverse;
use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant, UNIX_EPOCH};

use crossterm::event::{Event, EventStream, KeyCode, KeyEvent, KeyEventKind, KeyModifiers};
use crossterm::style::{Attribute, Color, Print, ResetColor, SetAttribute, SetForegroundColor};
use crossterm::terminal::{
    self, Clear, ClearType, EnterAlternateScreen, LeaveAlternateScreen, disable_raw_mode, enable_raw_mode,
};
use crossterm::{cursor, queue};
use dkvs::register::RegisterStatus;
use dkvs::servers::ServerEntry;
use dkvs::{Client, Health, RequestsReport, ServerHealth, Status};
use dkvs_bulk::terminal::{aligned, counted, grouped, one_line};
use dkvs_driver::admin::activity::Activity;
use futures::StreamExt;
use futures::future::BoxFuture;
use tokio::sync::mpsc;

use super::bundles::BundleKeys;
use super::status::{Answers, ask_all, equal_since, problems, risks, state};
use super::{AT_A_GLANCE, remove_column, top_activity};
use crate::failure::Failure;
use crate::output::uptime;

/// The polling interval. An unresponsive server is shown as down after this time plus [`ANSWER_TIME`].
const REFRESH: Duration = Duration::from_secs(1);

/// Longest wait for an answer.
pub(super) const ANSWER_TIME: Duration = Duration::from_secs(1);

/// The fallback for a terminal that does not report its size.
const SIZE_DEFAULT: (u16, u16) = (80, 24);

/// The columns whose headings do not explain themselves.
const LEGEND: [(&str, &str); 2] =
    [("EQUAL", "when its copies last matched the others'"), ("TICK", "its longest pause")];

const HELP: &str = "q end    sort by: s server  k keys  b bytes  h hints  t tick    r reverse";

/// The columns of numbers, which are aligned to the right.
const NUMBERS: [&str; 8] =
    ["REQUESTS/S", "KEYS", "BYTES", "HINTS", "DIFFERING", "COPIED", "TICK", "REGISTERS"];

/// The columns that a narrow terminal drops, the least important first.
const OPTIONAL: [&str; 8] = ["COPIED", "DIFFERING", "UPTIME", "EQUAL", "BYTES", "TICK", "HINTS", "REGISTERS"];

/// A column of the table, by which the rows can be sorted.
#[derive(Clone, Copy, Default)]
enum SortColumn {
    #[default]
    Server,
    Keys,
    Bytes,
    Hints,
    Tick,
}

/// A server and its last answer.
struct Row {
    name: String,
    datacenter: Option<String>,
    health: Option<Health>,
    status: Option<Status>,
    registers: Option<RegisterStatus>,
    bundled: BundleKeys,
    asked: Instant,
    /// Requests per second since the previous answer. `None` after the first answer.
    requests_per_s: Option<f64>,
}

/// Everything on the screen.
#[derive(Default)]
struct View {
    rows: Vec<Row>,
    problems: Vec<String>,
    change: Option<String>,
    activity: Activity,
    order: SortColumn,
    is_reversed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Look {
    Plain,
    Heading,
    Good,
    Bad,
}

pub(super) async fn run(client: &Client) -> Result<(), Failure> {
    if !io::stdin().is_terminal() || !io::stdout().is_terminal() {
        return Err(Failure::Usage("it needs a terminal; 'status' and 'top --json' work without one".into()));
    }
    let screen = Screen::open().map_err(Failure::Stdout)?;
    let mut keys = EventStream::new();
    let mut view = View::default();
    let mut answers = ask_again_and_again(client.clone(), |client| Box::pin(ask_all(client)));
    let mut activities =
        ask_again_and_again(client.clone(), |client| Box::pin(client.driver().activity(ANSWER_TIME)));
    loop {
        tokio::select! {
            event = keys.next() => match event {
                Some(Ok(Event::Key(key))) => {
                    if !view.handle_key(key) {
                        return Ok(());
                    }
                }
                // Resizing shows the same view in another size.
                Some(Ok(_)) => {}
                Some(Err(_)) | None => return Ok(()),
            },
            Some(answers) = answers.recv() => view.update(answers),
            Some(activity) = activities.recv() => view.activity = activity,
        }
        screen.show(&view).map_err(Failure::Stdout)?;
    }
}

fn ask_again_and_again<A: Send + 'static>(
    client: Client,
    ask: fn(&Client) -> BoxFuture<'_, A>,
) -> mpsc::Receiver<A> {
    let (sender, answers) = mpsc::channel(1);
    tokio::spawn(async move {
        let mut ticks = tokio::time::interval(REFRESH);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            if sender.send(ask(&client).await).await.is_err() {
                return;
            }
        }
    });
    answers
}

impl View {
    fn update(&mut self, Answers { ring, reports, registers, bundled, change }: Answers) {
        self.problems = [problems(&ring, &reports), risks(&ring, &reports)].concat();
        self.change = change;
        let before = std::mem::take(&mut self.rows);
        let row = |(((entry, report), registers), bundled): (((&ServerEntry, ServerHealth), _), _)| {
            let name = entry.name.to_string();
            let before = before.iter().find(|row| row.name == name);
            let row = Row::new(name, report.health.ok(), report.status.ok(), registers, before);
            Row { datacenter: entry.datacenter().map(String::from), bundled, ..row }
        };
        self.rows = ring.servers().iter().zip(reports).zip(registers).zip(bundled).map(row).collect();
    }

    /// Reacts to a key. Returns false if it ends the view.
    fn handle_key(&mut self, key: KeyEvent) -> bool {
        if key.kind == KeyEventKind::Release {
            return true;
        }
        let has_control = key.modifiers.contains(KeyModifiers::CONTROL);
        let KeyCode::Char(letter) = key.code else { return key.code != KeyCode::Esc };
        match letter {
            'q' => return false,
            'c' | 'd' if has_control => return false,
            's' => self.order = SortColumn::Server,
            'k' => self.order = SortColumn::Keys,
            'b' => self.order = SortColumn::Bytes,
            'h' => self.order = SortColumn::Hints,
            't' => self.order = SortColumn::Tick,
            'r' => self.is_reversed = !self.is_reversed,
            _ => {}
        }
        true
    }

    /// The rows in display order: names ascending, numbers descending.
    fn sorted(&self) -> Vec<&Row> {
        let mut rows: Vec<&Row> = self.rows.iter().collect();
        let number = |row: &Row, of: fn(&Status) -> u64| Reverse(row.status.as_ref().map(of));
        match self.order {
            // The rows are in the ring's order already.
            SortColumn::Server => {}
            SortColumn::Keys => rows.sort_by_key(|row| Reverse(row.keys())),
            SortColumn::Bytes => rows.sort_by_key(|row| Reverse(row.bytes())),
            SortColumn::Hints => rows.sort_by_key(|row| number(row, hints)),
            SortColumn::Tick => rows.sort_by_key(|row| number(row, |status| status.longest_turn_us)),
        }
        if self.is_reversed {
            rows.reverse();
        }
        if rows.len() > AT_A_GLANCE {
            rows.sort_by_key(|row| !row.has_fault());
        }
        rows
    }

    /// The lines of the screen. Lines that do not fit are left out, the table's last rows first.
    fn lines(&self, width: usize, height: usize) -> Vec<(Look, String)> {
        let states = self.rows.iter().filter_map(|row| row.health.as_ref()).map(|health| health.state);
        let up = states.filter(|state| state.takes_writes()).count();
        let summary = format!("{up} of {} servers up", self.rows.len());
        let mut lines = match self.problems.first() {
            None => vec![(Look::Good, summary)],
            // The count alone would suggest that all is well, so the first problem is added.
            Some(problem) if up == self.rows.len() => wrapped(&format!("{summary}, but {problem}"), width)
                .into_iter()
                .map(|line| (Look::Bad, line))
                .collect(),
            Some(_) => vec![(Look::Bad, summary)],
        };
        lines.extend(
            self.change.iter().flat_map(|change| wrapped(change, width)).map(|line| (Look::Plain, line)),
        );
        lines.push((Look::Plain, String::new()));
        let heading = [
            "SERVER",
            "STATE",
            "DATACENTER",
            "UPTIME",
            "REQUESTS/S",
            "KEYS",
            "REGISTERS",
            "BYTES",
            "HINTS",
            "EQUAL",
            "DIFFERING",
            "COPIED",
            "TICK",
        ];
        let rows = self.sorted();
        let mut table = vec![heading.map(str::to_owned).to_vec()];
        table.extend(rows.iter().map(|row| row.cells()));
        if !rows.iter().any(|row| row.registers() > Some(0)) {
            remove_column(&mut table, "REGISTERS");
        }
        if rows.iter().all(|row| row.datacenter.is_none()) {
            remove_column(&mut table, "DATACENTER");
        }
        let looks = rows.iter().map(|row| if row.has_fault() { Look::Bad } else { Look::Plain });
        let looks = std::iter::once(Look::Heading).chain(looks);
        let problems: Vec<String> =
            self.problems.iter().flat_map(|problem| wrapped(problem, width)).collect();
        let activity_len = self.activity_lines(width, height / 3).len();
        // Three lines are reserved for the legend, the help and a line above them, and more for the problems.
        let free = height.saturating_sub(lines.len() + 3 + problems.len().min(height / 3));
        // The activity tables never displace the heading and the first servers.
        let capacity = free.saturating_sub(activity_len).max(free.min(1 + AT_A_GLANCE)).max(2);
        let table = fitted(table, width);
        let shown = LEGEND.iter().filter(|(column, _)| table[0].contains(column));
        let legend =
            Vec::from_iter(shown.map(|(column, meaning)| format!("{column}: {meaning}"))).join("    ");
        lines.extend(looks.zip(table).take(capacity));
        let hidden = (rows.len() + 1).saturating_sub(capacity);
        lines.push((Look::Plain, if hidden == 0 { String::new() } else { format!("and {hidden} more") }));
        lines.extend(problems.into_iter().map(|line| (Look::Bad, line)));
        lines.extend(self.activity_lines(width, height.saturating_sub(lines.len() + 2)));
        lines.truncate(height.saturating_sub(2));
        lines.extend([legend, HELP.to_owned()].map(|line| (Look::Plain, line)));
        lines
    }

    fn activity_lines(&self, width: usize, height: usize) -> Vec<(Look, String)> {
        let mut lines = Vec::new();
        let is_missing = |row: &&Row| self.activity.missing.iter().any(|name| name.to_string() == row.name);
        let missing_count = self.rows.iter().filter(|row| row.status.is_some()).filter(is_missing).count();
        if missing_count > 0 {
            let servers = counted(missing_count as u64, "server");
            lines.push((
                Look::Plain,
                format!("No commands or keys from {servers}: too busy, or not all are upgraded"),
            ));
        }
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        for table in top_activity::tables(&self.activity, now, width, height.saturating_sub(lines.len())) {
            let looks = std::iter::once(Look::Heading).chain(std::iter::repeat(Look::Plain));
            lines.extend(looks.zip(table));
        }
        lines
    }
}

/// Aligns a table whose first row is the heading. Leaves out whole columns to fit, because half a number misleads.
fn fitted(mut table: Vec<Vec<String>>, width: usize) -> Vec<String> {
    let mut optional = OPTIONAL.iter();
    loop {
        let numbers: Vec<usize> =
            (0..table[0].len()).filter(|&at| NUMBERS.contains(&&*table[0][at])).collect();
        let lines: Vec<String> = aligned(&table, &numbers).collect();
        let fits = lines.iter().all(|line| line.chars().count() <= width);
        if fits {
            return lines;
        }
        let Some(name) = optional.next() else { return lines };
        remove_column(&mut table, name);
    }
}

/// Breaks a text into lines between its words. It may quote a server, so control characters are escaped.
fn wrapped(text: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in one_line(text).split(' ') {
        match lines.last_mut() {
            Some(line) if line.chars().count() + 1 + word.chars().count() <= width => {
                line.extend([" ", word]);
            }
            Some(_) | None => lines.push(word.to_owned()),
        }
    }
    lines
}

impl Row {
    fn new(
        name: String,
        health: Option<Health>,
        status: Option<Status>,
        registers: Option<RegisterStatus>,
        before: Option<&Row>,
    ) -> Self {
        let asked = Instant::now();
        let rate = |before: &Row| {
            // After a restart the server counts from 0 again.
            let new = requests(status.as_ref()?).checked_sub(requests(before.status.as_ref()?))?;
            Some(new as f64 / asked.duration_since(before.asked).as_secs_f64().max(f64::MIN_POSITIVE))
        };
        let requests_per_s = before.and_then(rate);
        Self {
            name,
            datacenter: None,
            health,
            status,
            registers,
            bundled: BundleKeys::default(),
            asked,
            requests_per_s,
        }
    }

    /// Its copies of quorum keys, and of the keys in bundles.
    fn keys(&self) -> Option<u64> {
        Some(self.status.as_ref()?.keys + self.bundled.total())
    }

    fn registers(&self) -> Option<u64> {
        Some(self.bundled.other_registers(self.registers.as_ref()?))
    }

    fn bytes(&self) -> Option<u64> {
        Some(self.status.as_ref()?.bytes + self.registers.as_ref().map_or(0, |registers| registers.bytes))
    }

    fn has_fault(&self) -> bool {
        self.health.as_ref().is_none_or(|health| health.state.is_fault())
    }

    fn cells(&self) -> Vec<String> {
        let mut cells =
            vec![self.name.clone(), state(self.health.as_ref()), self.datacenter.clone().unwrap_or_default()];
        let Some(status) = &self.status else { return cells };
        let differing = status.peers.iter().map(|peer| peer.differing_partitions).sum();
        let copied = status.peers.iter().map(|peer| peer.records_moved).sum();
        let count = |count: Option<u64>| count.map_or_else(|| "-".into(), grouped);
        cells.extend([
            uptime(Duration::from_millis(status.uptime_ms)),
            self.requests_per_s.map_or_else(|| "-".into(), |rate| format!("{rate:.0}")),
            count(self.keys()),
            count(self.registers()),
            count(self.bytes()),
            grouped(hints(status)),
            equal_since(status),
            grouped(differing),
            grouped(copied),
            format!("{:.1} ms", Duration::from_micros(status.longest_turn_us).as_secs_f64() * 1e3),
        ]);
        cells
    }
}

/// Clients' requests since the server's start, whatever their outcome.
fn requests(status: &Status) -> u64 {
    let all = |report: &RequestsReport| {
        report.ok + report.not_found + report.unknown + report.unavailable + report.refused
    };
    status.requests.iter().map(all).sum()
}

/// Hints that the server keeps for others.
fn hints(status: &Status) -> u64 {
    status.peers.iter().map(|peer| peer.hints).sum()
}

/// The terminal in raw mode, restored on drop.
struct Screen {
    has_colors: bool,
}

impl Screen {
    fn open() -> io::Result<Self> {
        enable_raw_mode()?;
        // From here on, dropping the screen restores the terminal.
        let screen = Self { has_colors: std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty()) };
        crossterm::execute!(io::stdout(), EnterAlternateScreen, cursor::Hide)?;
        Ok(screen)
    }

    fn show(&self, view: &View) -> io::Result<()> {
        let size = terminal::size().ok().filter(|&(width, height)| width > 0 && height > 0);
        let (width, height) = size.unwrap_or(SIZE_DEFAULT);
        let mut frame = Vec::new();
        let empty = std::iter::repeat((Look::Plain, String::new()));
        for (line, (look, text)) in
            (0..height).zip(view.lines(width.into(), height.into()).into_iter().chain(empty))
        {
            let text: String = text.chars().take(width.into()).collect();
            queue!(frame, cursor::MoveTo(0, line), Clear(ClearType::CurrentLine))?;
            match look {
                Look::Heading => queue!(frame, SetAttribute(Attribute::Bold))?,
                Look::Good if self.has_colors => queue!(frame, SetForegroundColor(Color::Green))?,
                Look::Bad if self.has_colors => queue!(frame, SetForegroundColor(Color::Red))?,
                Look::Plain | Look::Good | Look::Bad => {}
            }
            queue!(frame, Print(text), SetAttribute(Attribute::Reset))?;
            if self.has_colors {
                queue!(frame, ResetColor)?;
            }
        }
        // One write, so that no half frame is visible.
        let mut stdout = io::stdout().lock();
        stdout.write_all(&frame)?;
        stdout.flush()
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // The terminal may be gone.
        let _is_restored = crossterm::execute!(io::stdout(), cursor::Show, LeaveAlternateScreen);
        let _is_restored = disable_raw_mode();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_narrow_terminal_loses_whole_columns_and_no_words() {
        let mut view = View::default();
        view.rows.push(Row::new("192.168.100.100:12345".into(), None, None, None, None));
        view.problems.push("many words ".repeat(10) + "end");
        let lines = |width| view.lines(width, 24).into_iter().map(|(_, line)| line).collect::<Vec<_>>();
        let narrow = lines(80);
        assert!(narrow.iter().all(|line| line.len() <= 80), "{narrow:#?}");
        assert!(narrow[2].ends_with("TICK") && !narrow[2].contains("COPIED"), "{narrow:#?}");
        assert!(narrow.iter().any(|line| line.ends_with("words end")), "{narrow:#?}");
        assert!(lines(200)[2].contains("COPIED"));
    }

    #[test]
    fn every_health_state_fits_80_columns() {
        let mut view = View::default();
        let row =
            |&state| Row::new("192.168.100.100:12345".into(), Some(Health::new(state, "")), None, None, None);
        view.rows = dkvs::HealthState::REPORTED.iter().map(row).collect();
        let lines: Vec<String> = view.lines(80, 24).into_iter().map(|(_, line)| line).collect();
        assert_eq!(lines[0], "11 of 19 servers up");
        assert!(lines.iter().all(|line| line.len() <= 80), "{lines:#?}");
        assert!(lines.iter().any(|line| line.contains("older copy")), "{lines:#?}");
    }
}
