//! `?escape=tilde`: in the path, `~XX` stands for a byte, as `%XX` does.
//!
//! A proxy may decode `%2F`, and then merge slashes and resolve dots, so that a request reaches another key. Proxies do
//! not decode a tilde escape.

use axum::http::Uri;

use crate::answer::{Early, usage};

/// If a URI has the parameter, rewrites its `~XX` to `%XX`, so that handlers see only one form.
pub(crate) fn normalize(uri: &mut Uri) -> Result<(), Early> {
    let is_escape = |pair: &&str| pair.split('=').next() == Some("escape");
    let pairs = uri.query().unwrap_or_default().split('&');
    if !pairs.clone().any(|pair| is_escape(&pair)) {
        return Ok(());
    }
    let (escapes, others): (Vec<_>, Vec<_>) = pairs.partition(is_escape);
    if escapes != ["escape=tilde"] {
        return Err(usage("escape must be tilde, and be given once"));
    }
    // A proxy may swap `~` and `%7E` (RFC 3986, §2.3), so they must mean the same.
    let path = uri.path().replace("%7E", "~").replace("%7e", "~");
    let malformed =
        || usage("with escape=tilde, each ~ in the path needs two hexadecimal digits: write a tilde as ~7E");
    if !path.split('~').skip(1).all(begins_with_byte) {
        return Err(malformed());
    }
    *uri = format!("{}?{}", path.replace('~', "%"), others.join("&")).parse().map_err(|_| malformed())?;
    Ok(())
}

fn begins_with_byte(text: &str) -> bool {
    text.as_bytes().get(..2).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
}
