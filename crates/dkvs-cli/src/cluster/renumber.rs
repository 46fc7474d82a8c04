//! `cluster renumber`: opens the closed Redis databases 0 to 15 of an upgraded cluster.

use std::io::{self, IsTerminal};

use dkvs::{Client, Numbering};
use dkvs_bulk::terminal::note;
use dkvs_core::membership::features::ONE_NUMBERING_PROTOCOL;
use serde_json::json;

use super::change::{begun, epoch_or_dry_run};
use crate::bulk::ask;
use crate::failure::Failure;
use crate::output::{Format, Output};

const EFFECTS: &str = "\
the databases 0 to 15 open as empty bundles, and no key moves or is deleted
a program that still expects its old keys there no longer gets an error, but finds none
the role write may then use FLUSHDB in the databases 0 to 31, unless redis_flush is false
a credential that is limited to some of 0 to 15 then reaches the new bundles";

pub(super) async fn run(
    client: &Client,
    is_sure: bool,
    is_dry_run: bool,
    out: &mut Output,
) -> Result<(), Failure> {
    let ring = client.ring();
    if ring.features().numbering() == Numbering::Bundles {
        return out
            .summary("the databases 0 to 15 are open already", &json!({"ok": true, "epoch": ring.epoch()}));
    }
    if !ring.features().speaks(ONE_NUMBERING_PROTOCOL) {
        let reason = "upgrade and start all servers first: 'dkvs-client status' shows their releases";
        return Err(Failure::NotChanged(reason.into()));
    }
    if out.format() != Format::Json {
        note(EFFECTS);
    }
    if !is_sure && !is_dry_run {
        if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
            return Err(Failure::NotChanged("add --yes to open the databases 0 to 15".into()));
        }
        ask("renumber")?;
    }
    let epoch =
        if is_dry_run { None } else { Some(begun(client.renumber(ring.epoch(), Numbering::Bundles).await)?) };
    let verb = if is_dry_run { "would be" } else { "are" };
    let words = format!("{}: the databases 0 to 15 {verb} open", epoch_or_dry_run(epoch));
    out.summary(&words, &json!({"ok": true, "epoch": epoch}))
}
