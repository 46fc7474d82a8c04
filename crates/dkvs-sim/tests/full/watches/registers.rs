//! Watchers of registers.

use anyhow::Result;
use dkvs_sim::fleet::run;
use dkvs_testkit::network::Link;
use tokio::time::sleep;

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

#[test]
fn a_reader_that_has_seen_a_deletion_gets_no_earlier_value_from_a_slower_server() -> Result<()> {
    run(3, async |fleet| {
        let slow = fleet.client(0).register_owners(b"k")[2].number();
        let register = fleet.client((slow + 1) % 3).register(1, "k");
        register.set("first").await?;
        register.delete().await?;
        let onlooker = &mut fleet.client(slow).register(1, "k").watch();
        assert!(next(onlooker, SECOND).await?.is_none());
        fleet.divide(|server| server == slow, Link::Slow(SECOND / 10));
        stays_quiet(onlooker, 5 * SECOND).await?;
        register.set("deleted").await?;
        sleep(4 * MOMENT).await;
        register.delete().await?;
        stays_quiet(&mut fleet.client(slow).register(1, "k").watch_after(0), 5 * SECOND).await
    })
}
