//! Gets that are no older than a context.

use anyhow::Result;
use dkvs::{Context, ErrorKind};
use dkvs_sim::fleet::{ROUND_TRIP, run, run_in};
use dkvs_testkit::network::Link;
use tokio::time::{sleep, timeout};

use super::{COLLECTED, SECOND, SITES, text};

#[test]
fn a_user_who_changes_the_datacenter_reads_their_write_or_is_told_to_wait() -> Result<()> {
    run_in(&SITES, 6, async |fleet| {
        let (eu, us) = (fleet.client(0), fleet.client(3));
        let mut expected = Vec::new();
        // From the second on, a put's context covers neither its siblings nor the put.
        for value in ["a", "b", "c"] {
            let written = eu.put("k", value).context(&Context::default()).w(1).await?;
            assert_eq!(text(&us.get("k").await?), expected.join(" "));
            expected.push(value);
            assert_eq!(
                text(&timeout(ROUND_TRIP, us.get("k").after(written.context())).await??),
                expected.join(" ")
            );
        }
        fleet.link_sites(Link::Cut);
        let written = eu.put("new", "v").await?;
        let error = us.get("new").after(written.context()).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        Ok(())
    })
}

#[test]
fn a_context_outlives_its_tombstone_and_fits_no_other_key() -> Result<()> {
    run(3, async |fleet| {
        let client = fleet.client(0);
        let context = &client.put("k", "v").await?.context().clone();
        client.delete("k").await?;
        sleep(COLLECTED).await;
        assert!(client.get("k").after(context).await?.context().is_empty());
        client.put("k", "again").await?;
        assert_eq!(text(&client.get("k").after(context).await?), "again");
        let error = timeout(SECOND / 10, client.get("other").after(context)).await?.unwrap_err();
        assert!(error.to_string().contains("get the key again"), "{error}");
        Ok(())
    })
}
