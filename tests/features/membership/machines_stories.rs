//! A healthy cluster may lose any one machine, and keys whose only copy is gone do not look absent.

use dkvs::cluster;
use dkvs_core::membership::view::Layout;
use dkvs_core::ring::servers::parse;
use dkvs_core::ring::{Partition, Ring};
use dkvs_proto::message::admin::{AdminAnswer, AdminRequest};
use dkvs_proto::message::view::NameReport;
use dkvs_proto::message::{Answer, Request};
use tokio::time::sleep;

use crate::helpers::stage::{LONG, Stage, address, key_of, layout, name, play};

/// A layout with three copies. The servers are given as `HOST PORT`, or with a zone as `HOST PORT 64 ZONE`.
fn listed(servers: &str) -> Layout {
    let line =
        |server: &str| if server.len() == 3 { format!("{server} 64\n") } else { format!("{server}\n") };
    Layout::new(parse(&servers.split(", ").map(line).collect::<String>(), "test").unwrap())
}

/// The most copies of one key on one machine.
fn most_on_a_machine(layout: Layout) -> usize {
    let ring = Ring::of_layout(layout);
    let most = |partition| {
        let hosts =
            ring.owners(partition, ring.copies()).iter().map(|&owner| ring.servers()[owner].name.host());
        hosts.clone().map(|host| hosts.clone().filter(|other| *other == host).count()).max().unwrap()
    };
    Partition::all().map(most).max().unwrap()
}

async fn grow(stage: &Stage, server: char) {
    stage.change(cluster::add(&stage.view('A').await.old, name(server), None, None).unwrap()).await;
}

#[test]
fn a_cluster_that_grows_from_one_server_keeps_three_copies() {
    play(layout(1, "A"), async |stage| {
        let key = key_of("ABC");
        stage.put('A', &key, 1, 1).await.unwrap();
        for (server, copies) in [('B', 2), ('C', 3), ('D', 3)] {
            grow(stage, server).await;
            assert_eq!(stage.view('A').await.old.copies, copies);
            assert_eq!(stage.holders("ABCD", &key).await.len(), copies);
        }
    });
}

#[test]
fn keys_with_one_copy_are_at_risk_and_only_an_operator_gives_them_up() {
    play(layout(1, "ABC"), async |stage| {
        let key = key_of("CAB");
        stage.put('C', &key, 1, 1).await.unwrap();
        sleep(LONG).await;
        stage.start('C', None).await;
        sleep(LONG).await;
        assert_eq!((stage.health('A'), stage.health('C')), ("at_risk", "empty_disk"));
        assert!(stage.get('A', &key, 1, 1).await.is_err());

        assert!(stage.command('A', Some(layout(3, "ABC")), "C").await);
        assert!(stage.change_ends().await);
        assert_eq!((stage.health('A'), stage.get('A', &key, 3, 2).await), ("ok", Ok(())));
    });
}

#[test]
fn a_server_that_joins_a_machine_with_another_shares_its_zone() {
    for (servers, added) in
        [("a 1, b 1, c 1", "a:2"), ("a 1 64 rack, b 1, c 1", "a:2"), ("a 1, a 2, a 3, b 1", "c:1")]
    {
        let goal = cluster::add(&listed(servers), added.parse().unwrap(), None, None).unwrap();
        assert_eq!(most_on_a_machine(goal), 1, "{servers}");
    }
    let local = cluster::add(&listed("a 1, a 2, a 3"), "a:4".parse().unwrap(), None, None).unwrap();
    assert_eq!(local, listed("a 1, a 2, a 3, a 4"));
}

#[test]
fn a_new_cluster_spreads_its_copies_over_its_machines_and_an_old_one_reports_the_risk() {
    // The server `a` shares the machine of `A`.
    assert_eq!(address('a').ip(), address('A').ip());
    let unzoned = layout(3, "AaBC");
    assert_eq!(most_on_a_machine(unzoned.clone()), 2);
    play(unzoned.clone(), async |stage| {
        stage.start('a', None).await;
        assert!(stage.change_ends().await);
        assert_eq!(most_on_a_machine(stage.view('B').await.old), 1);
        assert_eq!(stage.health('A'), "ok");

        stage.change(unzoned).await;
        assert_eq!(["A", "a", "B"].map(|it| stage.health(it.parse().unwrap())), ["at_risk", "at_risk", "ok"]);
    });
}

#[test]
fn a_recovery_is_refused_while_a_server_that_it_gives_up_still_serves() {
    play(layout(3, "ABC"), async |stage| {
        let recover = async || {
            let lost = ['B', 'C'].map(|server| NameReport(name(server).to_string())).to_vec();
            let request = AdminRequest::Recover { epoch: stage.view('A').await.epoch, lost };
            matches!(
                stage.call('A', Request::Admin(request)).await,
                Some(Answer::Admin(AdminAnswer::Changed { .. }))
            )
        };
        stage.kill('B');
        assert!(!recover().await);
        stage.kill('C');
        assert!(recover().await);
    });
}
