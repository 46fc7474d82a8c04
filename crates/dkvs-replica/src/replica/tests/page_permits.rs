//! Work on pages needs a permit for the store's threads.

use dkvs_commands::tree::PageSource;
use dkvs_fake_disk::Disk;
use tokio::time::timeout;

use super::{A_WHILE, open, play};

#[test]
fn a_third_long_command_waits_and_shorter_ones_pass_it() {
    play(async {
        let replica = open(&Disk::new(1)).await;
        let work = async |len| {
            let prepare = || move |source: &dyn PageSource| source.try_spend(len);
            let (read, permit) = replica.with_pages_and_permit(b"k", usize::MAX, prepare).await.unwrap();
            assert!(read.is_complete && read.result);
            permit
        };
        let first = work(100 << 20).await;
        let _second = work(100 << 20).await;
        let mut third = Box::pin(work(100 << 20));
        assert!(timeout(10 * A_WHILE, &mut third).await.is_err());
        for len in [1 << 10, 10 << 20] {
            assert!(timeout(10 * A_WHILE, work(len)).await.is_ok());
        }
        drop(first);
        assert!(timeout(10 * A_WHILE, third).await.is_ok());
    });
}
