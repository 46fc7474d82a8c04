//! Watchers of registers.

use anyhow::Result;
use dkvs_sim::fleet::run;

use super::{COLLECTED, MOMENT, SECOND, last_words, next, stays_quiet};

#[test]
fn changes_and_expiries_arrive_at_once_and_only_once() -> Result<()> {
    run(3, async |fleet| {
        let (register, watch) =
            (fleet.client(0).register(1, "k"), &mut fleet.client(1).register(1, "k").watch());
        assert!(next(watch, SECOND).await?.is_none());
        for value in ["same".into(), "same".into(), "long".repeat(100_000)] {
            let version = register.set(value.clone()).await?.version;
            assert!(
                next(watch, MOMENT).await?.is_some_and(|seen| seen.version == version && seen.value == value)
            );
            stays_quiet(watch, 33 * SECOND).await?;
        }
        register.delete().await?;
        assert!(next(watch, MOMENT).await?.is_none());
        stays_quiet(watch, 3 * COLLECTED).await?;
        fleet.kill(2).await;
        register.set("brief").ttl(25 * SECOND).await?;
        assert!(next(watch, SECOND).await?.is_some());
        stays_quiet(watch, 24 * SECOND).await?;
        assert!(next(watch, 2 * SECOND).await?.is_none());
        Ok(())
    })
}

#[test]
fn a_watch_goes_on_from_a_version_that_the_register_has_had() -> Result<()> {
    run(3, async |fleet| {
        let register = fleet.client(0).register(1, "k");
        let (old, new) = (register.set("old").await?.version, register.set("new").await?.version);
        for seen in [0, old] {
            assert_eq!(
                next(&mut register.watch_after(seen), MOMENT).await?.map(|seen| seen.version),
                Some(new)
            );
        }
        stays_quiet(&mut register.watch_after(new), SECOND).await?;
        let error = last_words(register.watch_after(new + 1)).await;
        assert!(error.contains("has never had"), "{error}");
        Ok(())
    })
}
