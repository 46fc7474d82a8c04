//! Closes a connection so that its last response arrives (RFC 9112, §9.6).
//!
//! A closed socket answers further bytes with a reset. A client that is still sending its request then sees only a
//! broken connection, and cannot know that nothing was written. So the server half-closes the connection first, and
//! discards what arrives until the client closes too.

use std::io;
use std::time::Duration;

use axum::http::StatusCode;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use crate::answer::failure;

/// A client may pause for this long while it sends the rest of its request.
pub(crate) const PATIENT: Duration = Duration::from_secs(5);

/// The wait for a request that may never come, when the close is urgent: at a shutdown, or at the connection limit.
pub(crate) const BRIEF: Duration = Duration::from_millis(250);

/// A client that sends for longer than this gets the reset.
const TIME_MAX: Duration = Duration::from_secs(30);

const BUFFER_LEN: usize = 16 << 10;

/// A failure that is sent without hyper, and ends its connection.
#[derive(Clone, Copy)]
pub(crate) struct Refusal {
    pub(crate) status: StatusCode,
    pub(crate) kind: &'static str,
    pub(crate) reason: &'static str,
}

/// Sends the refusal, if there is one. Returns when the client has closed too, or has paused for too long.
/// `first_pause_max` is the limit until the client sends anything.
pub(crate) async fn close(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    refusal: Option<Refusal>,
    first_pause_max: Duration,
) -> io::Result<()> {
    let closing = async {
        if let Some(refusal) = refusal {
            stream.write_all(refusal.response().as_bytes()).await?;
        }
        stream.shutdown().await?;
        let mut discarded = vec![0; BUFFER_LEN];
        let mut pause_max = first_pause_max;
        while let Ok(Ok(1..)) = timeout(pause_max, stream.read(&mut discarded)).await {
            pause_max = PATIENT;
        }
        Ok(())
    };
    timeout(TIME_MAX, closing).await?
}

impl Refusal {
    fn response(self) -> String {
        let Self { status, kind, reason } = self;
        let body = failure(kind, reason).0.to_string();
        let retry = if status == StatusCode::SERVICE_UNAVAILABLE { "retry-after: 1\r\n" } else { "" };
        format!(
            "HTTP/1.1 {status}\r\n{retry}connection: close\r\n\
             content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        )
    }
}
