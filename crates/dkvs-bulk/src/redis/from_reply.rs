//! Converts the replies of Redis to the types that their readers expect.

use std::collections::HashMap;

use bytes::Bytes;
use dkvs_resp::Reply;

pub(super) trait FromReply: Sized {
    /// `None` if the reply has another shape.
    fn from_reply(reply: Reply) -> Option<Self>;
}

impl FromReply for Reply {
    fn from_reply(reply: Reply) -> Option<Self> {
        Some(reply)
    }
}

/// Accepts any reply but an error, for a command that only has to succeed.
impl FromReply for () {
    fn from_reply(reply: Reply) -> Option<Self> {
        (!matches!(reply, Reply::Error(_))).then_some(())
    }
}

impl FromReply for Bytes {
    fn from_reply(reply: Reply) -> Option<Self> {
        let Reply::Bulk(bytes) = reply else { return None };
        Some(bytes)
    }
}

/// Servers that imitate Redis may send a status or an integer where it sends a string.
impl FromReply for String {
    fn from_reply(reply: Reply) -> Option<Self> {
        if let Reply::Status(text) = reply {
            Some(text.into())
        } else if let Reply::Integer(number) = reply {
            Some(number.to_string())
        } else {
            Self::from_utf8(Bytes::from_reply(reply)?.into()).ok()
        }
    }
}

impl FromReply for i64 {
    fn from_reply(reply: Reply) -> Option<Self> {
        number(reply)
    }
}

impl FromReply for u64 {
    fn from_reply(reply: Reply) -> Option<Self> {
        number(reply)
    }
}

impl FromReply for usize {
    fn from_reply(reply: Reply) -> Option<Self> {
        number(reply)
    }
}

impl<T: FromReply> FromReply for Option<T> {
    fn from_reply(reply: Reply) -> Option<Self> {
        if reply == Reply::Null { Some(None) } else { T::from_reply(reply).map(Some) }
    }
}

/// A null counts as an empty array.
impl<T: FromReply> FromReply for Vec<T> {
    fn from_reply(reply: Reply) -> Option<Self> {
        let Reply::Array(replies) = reply else { return (reply == Reply::Null).then(Vec::new) };
        replies.into_iter().map(T::from_reply).collect()
    }
}

impl<A: FromReply, B: FromReply> FromReply for (A, B) {
    fn from_reply(reply: Reply) -> Option<Self> {
        let [first, second] = Vec::from_reply(reply)?.try_into().ok()?;
        Some((A::from_reply(first)?, B::from_reply(second)?))
    }
}

/// In RESP2, a map is an array in which names and values alternate.
impl FromReply for HashMap<String, Reply> {
    fn from_reply(reply: Reply) -> Option<Self> {
        let mut words = Vec::from_reply(reply)?.into_iter();
        let mut map = Self::new();
        while let Some(name) = words.next() {
            map.insert(String::from_reply(name)?, words.next()?);
        }
        Some(map)
    }
}

/// Cursors come as strings, because they may need all 64 bits.
fn number<N: TryFrom<i64> + std::str::FromStr>(reply: Reply) -> Option<N> {
    if let Reply::Integer(number) = reply {
        return number.try_into().ok();
    }
    String::from_reply(reply)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scan_may_have_any_cursor_and_any_bytes_in_its_keys() {
        let key = Bytes::from_static(b"\xff");
        let keys = Reply::Array(vec![Reply::Bulk(key.clone())]);
        let reply = Reply::Array(vec![Reply::text(u64::MAX.to_string()), keys]);
        assert_eq!(FromReply::from_reply(reply), Some((u64::MAX, vec![key])));
    }

    #[test]
    fn a_reply_of_another_shape_is_refused() {
        let odd = Reply::Array(vec![Reply::text("name")]);
        assert_eq!(HashMap::from_reply(odd.clone()), None);
        assert_eq!(<(String, String)>::from_reply(odd), None);
        assert_eq!(usize::from_reply(Reply::Integer(-1)), None);
        assert_eq!(Option::<String>::from_reply(Reply::Error("ERR no".into())), None);
    }
}
