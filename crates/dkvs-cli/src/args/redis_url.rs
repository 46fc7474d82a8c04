//! The address of a Redis server: `redis://[[USER]:PASSWORD@]HOST[:PORT][/DB]`.

use std::fmt;

const SCHEME: &str = "redis://";

const PORT_DEFAULT: u16 = 6379;

/// A Redis server, one of its databases, and how to log in.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct RedisUrl {
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) database: u32,
    /// Empty for Redis's default user.
    pub(crate) user: String,
    pub(crate) password: Option<String>,
}

impl RedisUrl {
    pub(crate) fn read(url: &str) -> Result<Self, String> {
        let wrong = || "the URL must look like redis://HOST:PORT/0 or redis://:PASSWORD@HOST:PORT".to_owned();
        if url.starts_with("rediss://") {
            return Err("TLS is not supported; use a tunnel, and redis:// with its address".into());
        }
        let rest = url.strip_prefix(SCHEME).ok_or_else(wrong)?;
        let (login, place) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (user, password) = match login.split_once(':') {
            Some((user, password)) => (user, Some(decoded(password).ok_or_else(wrong)?)),
            None if login.is_empty() => ("", None),
            None => return Err(wrong()),
        };
        let (address, database) = place.split_once('/').unwrap_or((place, ""));
        let database = if database.is_empty() { Ok(0) } else { database.parse() };
        // An IPv6 address has colons of its own, and stands in brackets.
        let (host, port) = match address.rsplit_once(':') {
            Some((host, port)) if !port.ends_with(']') => (host, port.parse().map_err(|_| wrong())?),
            Some(_) | None => (address, PORT_DEFAULT),
        };
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        if host.is_empty() {
            return Err(wrong());
        }
        let user = decoded(user).ok_or_else(wrong)?;
        Ok(Self { host, port, database: database.map_err(|_| wrong())?, user, password })
    }
}

/// The URL without the password.
impl fmt::Display for RedisUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port, database, .. } = self;
        if host.contains(':') {
            write!(f, "{SCHEME}[{host}]:{port}/{database}")
        } else {
            write!(f, "{SCHEME}{host}:{port}/{database}")
        }
    }
}

impl fmt::Debug for RedisUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// Replaces each `%41` by its byte. `None` if the text is malformed.
fn decoded(text: &str) -> Option<String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut parts = text.split('%');
    bytes.extend_from_slice(parts.next()?.as_bytes());
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend_from_slice(rest.as_bytes());
    }
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_names_server_database_and_login() {
        let url = |host: &str, port, database, user: &str, password: Option<&str>| RedisUrl {
            host: host.into(),
            port,
            database,
            user: user.into(),
            password: password.map(str::to_owned),
        };
        for (text, expected) in [
            ("redis://localhost", url("localhost", 6379, 0, "", None)),
            ("redis://10.0.0.1:7000/3", url("10.0.0.1", 7000, 3, "", None)),
            ("redis://h:7000/", url("h", 7000, 0, "", None)),
            ("redis://[::1]:7000/1", url("::1", 7000, 1, "", None)),
            ("redis://[::1]", url("::1", 6379, 0, "", None)),
            ("redis://:p%40ss@h", url("h", 6379, 0, "", Some("p@ss"))),
            ("redis://me:a:b@h:1", url("h", 1, 0, "me", Some("a:b"))),
        ] {
            assert_eq!(RedisUrl::read(text), Ok(expected), "{text}");
        }
        for bad in [
            "redis://",
            "redis://h:x",
            "redis://h/x",
            "redis://me@h",
            "redis://:%4@h",
            "http://h",
            "rediss://h",
        ] {
            assert!(RedisUrl::read(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn no_message_shows_the_password() {
        let url = RedisUrl::read("redis://me:secret@[::1]:1/2").unwrap();
        assert_eq!(
            (url.to_string(), format!("{url:?}")),
            ("redis://[::1]:1/2".into(), "redis://[::1]:1/2".into())
        );
    }
}
