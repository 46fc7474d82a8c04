//! `join_all` for code outside the hot paths.
//!
//! [`futures::future::join_all`] compiles a `FuturesUnordered` for each type of future, and so for each caller. These
//! functions hand it only `dyn Future<Output = ()>`, so that all callers share one. That costs an allocation for
//! each future.

use std::pin::Pin;

use futures::future::{self, MaybeDone, maybe_done};

/// A future that keeps its output, instead of returning it.
type Keeping<F> = Pin<Box<MaybeDone<F>>>;

/// Runs the futures concurrently. The outputs are in the order of the futures.
pub fn join_all<F: Future<Output: Send> + Send>(
    futures: impl IntoIterator<Item = F>,
) -> impl Future<Output = Vec<F::Output>> + Send {
    let mut futures = keeping(futures);
    async move {
        let mut erased: Vec<Pin<&mut (dyn Future<Output = ()> + Send)>> = Vec::new();
        for future in &mut futures {
            erased.push(future.as_mut());
        }
        future::join_all(erased).await;
        outputs(&mut futures)
    }
}

/// Like [`join_all`], for futures that are not `Send`.
pub fn join_all_local<F: Future>(
    futures: impl IntoIterator<Item = F>,
) -> impl Future<Output = Vec<F::Output>> {
    let mut futures = keeping(futures);
    async move {
        let mut erased: Vec<Pin<&mut dyn Future<Output = ()>>> = Vec::new();
        for future in &mut futures {
            erased.push(future.as_mut());
        }
        future::join_all(erased).await;
        outputs(&mut futures)
    }
}

// `keeping` and `outputs` are compiled for each caller, so they use loops, which generate far less code than `map` and
// `collect`.

fn keeping<F: Future>(futures: impl IntoIterator<Item = F>) -> Vec<Keeping<F>> {
    let mut all = Vec::new();
    for future in futures {
        all.push(Box::pin(maybe_done(future)));
    }
    all
}

fn outputs<F: Future>(futures: &mut [Keeping<F>]) -> Vec<F::Output> {
    let mut outputs = Vec::with_capacity(futures.len());
    for future in futures {
        outputs.push(future.as_mut().take_output().expect("the join has waited for all futures"));
    }
    outputs
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn futures_run_concurrently_and_their_outputs_keep_their_order() {
        let wait = |seconds| async move {
            sleep(Duration::from_secs(seconds)).await;
            seconds
        };
        for count in [0, 3, 100] {
            let seconds = Vec::from_iter((1..=count).rev());
            let start = Instant::now();
            assert_eq!(join_all(seconds.iter().copied().map(wait)).await, seconds);
            assert_eq!(join_all_local(seconds.iter().copied().map(wait)).await, seconds);
            assert_eq!(start.elapsed().as_secs(), 2 * count);
        }
    }
}
