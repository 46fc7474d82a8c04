//! Real server processes are killed at once. After their start all acknowledged writes are there.

use std::collections::BTreeMap;

use crate::durability::helpers::{Processes, check};

/// At the end of each round all three servers are killed while four clients write.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_acknowledged_survives_the_kill_of_all_servers_and_what_was_deleted_stays_deleted() {
    let mut processes = Processes::new();
    let mut acknowledged: BTreeMap<String, Option<String>> = BTreeMap::new();
    for round in 0..3 {
        let writers: Vec<_> = (0..4)
            .map(|writer| {
                let processes = &processes;
                async move {
                    let client = processes.client().await;
                    let (sender, receiver) = tokio::sync::mpsc::unbounded_channel();
                    let task = tokio::spawn(async move {
                        for i in 0.. {
                            let (key, value) = (format!("{round} {writer} {i}"), format!("value {i}"));
                            let deleted = i % 5 == 4;
                            if client.put(key.clone(), value.clone()).await.is_err()
                                || deleted && client.delete(key.clone()).await.is_err()
                                || sender.send((key, (!deleted).then_some(value))).is_err()
                            {
                                return;
                            }
                        }
                    });
                    (task, receiver)
                }
            })
            .collect();
        let mut writers = futures::future::join_all(writers).await;
        for (_, receiver) in &mut writers {
            for _ in 0..50 {
                let (key, value) = receiver.recv().await.unwrap();
                acknowledged.insert(key, value);
            }
        }
        processes.kill();
        for (task, mut receiver) in writers {
            task.abort();
            let _ = task.await;
            while let Ok((key, value)) = receiver.try_recv() {
                acknowledged.insert(key, value);
            }
        }
        assert!(processes.clean_markers().is_empty());
        processes.start();
        check(&processes.client().await, &acknowledged).await;
    }
    assert!(acknowledged.len() >= 3 * 4 * 50);
}
