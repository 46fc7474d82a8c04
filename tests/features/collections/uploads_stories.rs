//! Uploads of large collections to owners that fall silent.

use std::time::Duration;

use bytes::Bytes;
use dkvs::register::{Collection, Kind, Value};
use dkvs::{Error, Register};
use dkvs_commands::Command;
use dkvs_testkit::network::Link;
use tokio::time::{Instant, sleep};

use crate::helpers::register_stage::play;
use crate::helpers::stage::{CLIENT, LONG, Stage, layout};

/// Only the connections of a far link stall while it is cut.
const LINK: Link = Link::Far(Duration::from_millis(1));

/// Longer than the silence that causes a failover, and shorter than the client's timeout.
const STALL: Duration = Duration::from_millis(900);

fn elements() -> Vec<Bytes> {
    (0..1_000).map(|number| format!("{number:096}").into()).collect()
}

/// Uploads a list, while the `silent` owners are cut off for some `time`. Returns its descriptor, and the time taken.
async fn upload(
    stage: &Stage,
    register: &Register,
    silent: &str,
    time: Duration,
) -> Result<(Bytes, Duration), Error> {
    stage.link(CLIENT, "ABC", LINK);
    let mut upload = register.driver().begin_upload().await.unwrap();
    stage.link(CLIENT, silent, Link::Cut);
    let uploading = async {
        let start = Instant::now();
        for element in elements() {
            upload.push(element.to_vec()).await?;
        }
        let descriptor = upload.finish(Kind::LIST).await?;
        Ok((descriptor, start.elapsed()))
    };
    let healing = async {
        sleep(time).await;
        stage.link(CLIENT, silent, LINK);
    };
    tokio::join!(uploading, healing).0
}

#[test]
fn an_upload_waits_for_silent_owners_that_its_quorum_needs() {
    for silent in ["BC", "ABC"] {
        play(layout(3, "ABC"), async |stage, client| {
            let register = client.register(1, "k");
            let (bytes, _) = upload(stage, &register, silent, STALL).await.unwrap();
            let value = Some(Value { kind: Kind::LIST, bytes, expires: None });
            register.driver().run(&Command::Store { value, ttl_ms: None }).await.unwrap();
            let stored = register.get().await.unwrap().unwrap();
            assert_eq!(Collection::decode(stored.kind, &stored.value), Some(Collection::List(elements())));
        });
    }
}

#[test]
fn an_upload_leaves_a_silent_minority_behind() {
    play(layout(3, "ABC"), async |stage, client| {
        let (_, took) = upload(stage, &client.register(1, "k"), "C", STALL).await.unwrap();
        assert!(took < STALL, "{took:?}");
    });
}

#[test]
fn an_upload_fails_if_a_majority_stays_silent() {
    play(layout(3, "ABC"), async |stage, client| {
        let failed = upload(stage, &client.register(1, "k"), "BC", LONG).await;
        let Err(Error::Unavailable(report)) = failed else { panic!("{failed:?}") };
        assert_eq!((report.acked(), report.owners.len()), (1, 3));
    });
}
