//! Deletes a range: reads it, and deletes each item with the context of that read.
//!
//! So a concurrent put survives, and owners need no range tombstones. The cost is one write for each item.

use dkvs_driver::error::Error;
use dkvs_proto::message::Durability;
use futures::future::join_all;

use super::cursor::RangeCursor;
use super::page::{Item, ItemPage};
use super::range::Range;
use crate::quorum_keys::put::{Put, Written};

/// The delete of a range has stopped. Repeating it is safe, but also deletes what was written since.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{error}{}", deleted_before(*.deleted))]
#[non_exhaustive]
pub struct DeleteError {
    /// The items that are certainly deleted.
    pub deleted: usize,
    /// The failure of one page or one item. It is [`Error::Unknown`] if any delete may still take effect.
    pub error: Error,
}

/// The result of [`Range::delete_page`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeletedPage {
    /// The number of items that were deleted.
    pub deleted: usize,
    /// The cursor of the next page, as in [`ItemPage`].
    pub next: Option<RangeCursor>,
}

impl Range {
    /// Sets the number of acknowledgements that each delete waits for.
    pub fn w(mut self, w: usize) -> Self {
        self.settings.w = Some(w);
        self
    }

    /// Sets how durable each delete must be; see [`Put::durability`].
    pub fn durability(mut self, durability: Durability) -> Self {
        self.settings.durability = durability;
        self
    }

    /// Deletes the items, up to the limit, and returns their number. It is not atomic. A value that is written
    /// meanwhile stays, unless the delete has read it.
    ///
    /// # Errors
    /// [`Error::Usage`] if a bound is empty, or if the range has no bound, no limit and no [`all`](Range::all).
    /// Otherwise the error of a read or a delete.
    pub async fn delete(mut self) -> Result<usize, DeleteError> {
        let mut all = 0;
        loop {
            let page = self.delete_page().await;
            let DeletedPage { deleted, next } =
                page.map_err(|DeleteError { deleted, error }| DeleteError { deleted: all + deleted, error })?;
            all += deleted;
            let Some(rest) = self.after_page(deleted, next) else { return Ok(all) };
            self = rest;
        }
    }

    /// Deletes the items of one [page](Range::page), for a caller that shows progress or has little time.
    ///
    /// # Errors
    /// The same as for [`Range::delete`].
    pub async fn delete_page(&self) -> Result<DeletedPage, DeleteError> {
        self.settings.check_delete().map_err(|error| DeleteError { deleted: 0, error })?;
        self.delete_page_by(|_, delete| delete.into_future()).await
    }

    /// Like [`Range::delete_page`], for any bounds. `send` sends each delete, so that the simulator can record it.
    #[doc(hidden)]
    pub async fn delete_page_by<F: Future<Output = Result<Written, Error>>>(
        &self,
        send: impl Fn(&Item, Put) -> F,
    ) -> Result<DeletedPage, DeleteError> {
        let ItemPage { items, next } =
            self.page().await.map_err(|error| DeleteError { deleted: 0, error })?;
        let mut deleted = 0;
        for items in items.chunks(self.items.writes_at_once()) {
            let deletes: Vec<_> = items.iter().map(|item| send(item, self.delete_of(item))).collect();
            let outcomes = join_all(deletes).await;
            deleted += outcomes.iter().flatten().count();
            let errors = outcomes.into_iter().filter_map(Result::err);
            if let Some(error) = errors.max_by_key(|error| matches!(error, Error::Unknown(_))) {
                return Err(DeleteError { deleted, error });
            }
        }
        Ok(DeletedPage { deleted, next })
    }

    fn delete_of(&self, item: &Item) -> Put {
        let settings = &self.settings;
        let mut delete = self.items.delete(&item.sort_key).context(item.got.context());
        if let Some(n) = settings.n {
            delete = delete.n(n);
        }
        if let Some(w) = settings.w {
            delete = delete.w(w);
        }
        if let Some(timeout) = settings.timeout {
            delete = delete.timeout(timeout);
        }
        delete.durability(settings.durability).sloppy(false)
    }
}

fn deleted_before(items: usize) -> String {
    match items {
        0 => String::new(),
        1 => "; at least one item of the range was deleted before".into(),
        _ => format!("; at least {items} items of the range were deleted before"),
    }
}

/// Allows `?` in a function that returns [`Error`]. The count of deleted items is lost.
impl From<DeleteError> for Error {
    fn from(stopped: DeleteError) -> Self {
        stopped.error
    }
}
