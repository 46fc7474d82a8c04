//! Cursors, which name a state of a quorum key for a watch. A context is not enough, because an expiry does not change
//! it.

use std::fmt;
use std::str::FromStr;

use crate::quorum_keys::context::Context;
use crate::quorum_keys::got::Got;

/// The state of a quorum key that a reader has, to watch from with `Get::watch_after`. Its text is the context, a
/// dot, and the number of values.
///
/// A [`Context`] converts to the state before any of its values expired.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cursor {
    pub(super) context: Context,
    /// The number of values that had not expired. `None` if unknown, because a context does not have it.
    pub(super) live: Option<usize>,
}

/// The text is not a cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this is neither the cursor of a watch nor the context of a get or put: copy it unchanged")]
#[non_exhaustive]
pub struct CursorParseError;

impl Got {
    /// The cursor of this state, from which a watch can resume.
    #[must_use]
    pub fn cursor(&self) -> Cursor {
        Cursor { context: self.context().clone(), live: Some(self.live()) }
    }
}

impl From<Context> for Cursor {
    fn from(context: Context) -> Self {
        Self { live: context.is_empty().then_some(0), context }
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.context)?;
        self.live.map_or(Ok(()), |live| write!(f, ".{live}"))
    }
}

impl FromStr for Cursor {
    type Err = CursorParseError;

    fn from_str(text: &str) -> Result<Self, CursorParseError> {
        let context = |text: &str| text.parse::<Context>().map_err(|_| CursorParseError);
        let Some((text, live)) = text.split_once('.') else { return context(text).map(Self::from) };
        Ok(Self { context: context(text)?, live: Some(live.parse().map_err(|_| CursorParseError)?) })
    }
}
