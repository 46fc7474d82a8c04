//! Watchers of quorum keys, and gets after the context of a put.

use std::time::Duration;

use dkvs::{Client, Get, Got, Version};
use rand::RngExt;
use tokio::time::sleep;

use super::station::Station;
use crate::client::{open, value_id};
use crate::history::watches::{GetAfter, KeySeen, Watched};
use crate::names::key_of;
use crate::plan::KeyPlan;
use crate::seed::{self, pick};
use crate::shared::Shared;
use crate::trace::now;

const READ_PAUSE_MAX: Duration = Duration::from_millis(600);

pub(super) async fn watch(station: &Station, key: &KeyPlan) {
    let Shared { recorder, trace, .. } = &*station.shared;
    let number = recorder.with(|history| {
        history.watches.keys.push(Watched { key: key.name.clone(), states: Vec::new(), last: None });
        history.watches.keys.len() - 1
    });
    let resume = |client: &_, last: Option<&Got>| match last {
        Some(last) => get(client, key).watch_after(last.cursor()),
        None => get(client, key).watch(),
    };
    let note = |got: &Got| {
        trace.note(now(), format_args!("host {} sees {}: {:?}", station.host, key.name, seen(got)));
        recorder.with(|history| history.watches.keys[number].states.push((now(), seen(got))));
    };
    let is_level = async |auditor| {
        let last = seen(&get(&auditor, key).await.ok()?);
        recorder.with(|history| {
            let watched = &mut history.watches.keys[number];
            let last = watched.last.insert(last);
            Some(watched.states.last().is_some_and(|(_, state)| state.is_same(last)))
        })
    };
    tokio::select! {
        biased;
        () = station.follow(resume, note) => {}
        () = station.audit(0, is_level) => {}
    }
}

/// Reads the latest acknowledged puts of any machine, each from one owner.
pub(super) async fn read_after_puts(station: &Station) {
    let shared = &station.shared;
    let mut random = seed::random(shared.plan.seed, "gets after", station.host as u64);
    while !shared.is_stopping() && !shared.plan.keys.is_empty() {
        sleep(READ_PAUSE_MAX.mul_f64(random.random())).await;
        let key = pick(&shared.plan.keys, &mut random);
        let Some((write, context)) = shared.last_puts().get(&key.name).cloned() else { continue };
        let got = get(&station.client().0, key).r(1).after(&context).await.map(|got| open(got.context()));
        shared.trace.note(
            now(),
            format_args!("host {} gets {} after write {write}: {got:?}", station.host, key.name),
        );
        let named =
            dkvs_proto::context::known(context.as_bytes()).expect("a context that servers made").events;
        let get = got.map(|events| GetAfter { key: key.name.clone(), write, named, returned: now(), events });
        shared.recorder.with(|history| history.watches.gets.extend(get));
    }
}

fn get(client: &Client, key: &KeyPlan) -> Get {
    let get = client.get(key_of(&key.name)).sloppy(false);
    match key.quorums[0].scoped {
        Some(scoped) => scoped.n.into_iter().fold(get, Get::n).scope(scoped.scope),
        None => get.n(key.n_max()),
    }
}

fn seen(got: &Got) -> KeySeen {
    let value = |version: &Version| Some((value_id(version.value.as_ref()?), version.expires.is_some()));
    KeySeen { events: open(got.context()), values: got.versions().iter().filter_map(value).collect() }
}
