//! The comparison that ends each move. A move succeeds only if it finds no difference.
//!
//! It begins once the move has written nothing for the [`QUIET_TIME`], so that a client that nobody has stopped shows.
//! Each key is then known to be equal in one of two ways:
//!
//! - It is read on both sides again, and compared.
//! - It is unchanged since it was copied. For Redis, the [witness](super::witness) vouches for that. For DKVS, the seal
//!   of the bundle does, which any client's write breaks.

use std::time::Duration;

use super::destination::{Destination, Effects};
use super::listener::Names;
use super::routes::Route;
use super::sides::Sides;
use super::single_keys::Access;
use crate::bundle::{self, IncomingBundle, OutgoingBundle};
use crate::cluster::Cluster;
use crate::error::Error;
use crate::terminal::key_text;

pub(super) const QUIET_TIME: Duration = Duration::from_millis(500);

/// The names that are compared together.
const BATCH_KEYS: usize = 2_000;

/// Compares the keys of each route: those that `names` returns for it, or else all. Returns a sentence for each route
/// that differs. Only the keys of a bundle may be named.
pub(super) async fn differences<'n>(
    sides: &mut Sides<'_>,
    names: impl Fn(Route) -> Option<&'n Names>,
) -> Result<Vec<String>, Error> {
    let mut differences = Vec::new();
    for route in sides.routes.clone() {
        differences.extend(Box::pin(difference_of(sides, route, names(route))).await?);
    }
    Ok(differences)
}

async fn difference_of(
    sides: &mut Sides<'_>,
    route: Route,
    names: Option<&Names>,
) -> Result<Option<String>, Error> {
    sides.findings.unsettled.clear();
    let effects = match names {
        Some(names) => compare_named(sides, route, names).await?,
        None => compare_all(sides, route).await?,
    };
    let unsettled = sides.findings.unsettled.first();
    let words = [
        effects.changed.in_words("the values differ for"),
        effects.added.in_words("only Redis has"),
        effects.extra.in_words("only DKVS has"),
        unsettled.map(|key| format!("\"{}\" changes during each read", key_text(key))),
    ];
    let words = Vec::from_iter(words.into_iter().flatten());
    Ok((!words.is_empty()).then(|| format!("in database {}, {}", route.number, words.join(", and "))))
}

/// Adds to `effects` how a bundle differs from the `wanted` keys. Returns the version that it has read.
pub(super) async fn compare_bundle<'a>(
    cluster: &'a Cluster,
    wanted: &IncomingBundle,
    effects: &mut Effects,
) -> Result<OutgoingBundle<'a>, Error> {
    let mut found = OutgoingBundle::open(cluster, wanted.db).await.map_err(Error::of_registers)?;
    let count = async |key, difference, _| {
        effects.count(key, difference);
        Ok(())
    };
    bundle::compare(wanted, &mut found, count).await.map_err(Error::of_registers)?;
    Ok(found)
}

async fn compare_all(sides: &mut Sides<'_>, route: Route) -> Result<Effects, Error> {
    let mut into = Destination::new(sides.cluster, route, Access::Compare, 0);
    sides.read_all(&mut into).await?;
    if let Some(wanted) = into.collected().await? {
        Box::pin(compare_bundle(sides.cluster, &wanted, &mut into.effects)).await?;
    }
    Ok(into.effects)
}

async fn compare_named(sides: &mut Sides<'_>, route: Route, names: &Names) -> Result<Effects, Error> {
    let mut effects = Effects::default();
    for batch in names.batches(BATCH_KEYS)? {
        let batch = batch?;
        let mut into = Destination::new(sides.cluster, route, Access::Compare, 0);
        sides.read_named(&batch, &mut into).await?;
        let wanted = into.collected().await?.expect("only the keys of bundles are named");
        let differences = Box::pin(bundle::compare_named(sides.cluster, &wanted, &batch)).await;
        for (name, difference) in differences.map_err(Error::of_registers)? {
            effects.count(name, difference);
        }
    }
    Ok(effects)
}
