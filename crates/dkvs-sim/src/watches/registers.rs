//! Watchers of registers.

use dkvs::Client;
use dkvs::register::Versioned;

use super::station::Station;
use crate::history::registers::Name;
use crate::history::watches::Watched;
use crate::shared::Shared;
use crate::trace::now;

pub(super) async fn watch(station: &Station, name: &Name) {
    let Shared { recorder, trace, .. } = &*station.shared;
    let number = recorder.with(|history| {
        history.watches.registers.push(Watched { key: name.clone(), states: Vec::new(), last: None });
        history.watches.registers.len() - 1
    });
    let register = |client: &Client| client.register(name.db, name.key.clone());
    let version = |found: &Option<Versioned>| found.as_ref().map(|found| found.version);
    let resume = |client: &_, last: Option<&_>| match last {
        Some(last) => register(client).watch_after(version(last).unwrap_or(0)),
        None => register(client).watch(),
    };
    let note = |found: &_| {
        trace.note(now(), format_args!("host {} sees {name:?}: {:?}", station.host, version(found)));
        recorder.with(|history| history.watches.registers[number].states.push((now(), version(found))));
    };
    let is_level = async |auditor| {
        let last = version(&register(&auditor).get().await.ok()?);
        recorder.with(|history| {
            let watched = &mut history.watches.registers[number];
            watched.last = Some(last);
            Some(watched.states.last().is_some_and(|(_, state)| *state == last))
        })
    };
    tokio::select! {
        biased;
        () = station.follow(resume, note) => {}
        () = station.audit(1, is_level) => {}
    }
}
