//! The address of a Redis server: `redis[s]://[[USER]:PASSWORD@]HOST[:PORT][/DB]`.

use std::fmt;

use percent_encoding::percent_decode_str;
use url::{Host, Url};

const PORT_DEFAULT: u16 = 6379;

const MALFORMED: &str = "the URL must look like redis://HOST:PORT/0 or rediss://:PASSWORD@HOST:PORT";

const AMBIGUOUS: &str = "the URL has an @ after a ? or #, so its host is unclear: \
    in a password or an option, write @ as %40, ? as %3F and # as %23";

/// A Redis server, one of its databases, and how to log in.
#[derive(Clone, PartialEq, Eq)]
pub struct RedisUrl {
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) database: i64,
    /// Whether the URL has the database, which is otherwise 0.
    pub(super) names_database: bool,
    pub is_tls: bool,
    pub(super) user: Option<String>,
    pub(super) password: Option<String>,
}

impl RedisUrl {
    pub fn read(url: &str) -> Result<Self, String> {
        let (scheme, rest) = url.split_once("://").ok_or(MALFORMED)?;
        let (address, query) = rest.split_at(Self::address_len(scheme, rest));
        if query.contains('@') {
            // A wrong guess would send the password to another host, or take a part of it for the host's name.
            let location = address.rsplit_once('@').map_or(address, |(_, location)| location);
            let has_port_or_database =
                location.contains([':', '/']) && location.ends_with(|last: char| last.is_ascii_digit());
            if !has_port_or_database || !begins_with_option(query) {
                return Err(AMBIGUOUS.into());
            }
        }
        Self::parse(scheme, address, query).ok_or_else(|| MALFORMED.into())
    }

    /// The length of the part before the query or the fragment. People paste passwords unescaped, so a `?` or `#` may
    /// be part of one. It ends the address only if the text before it parses. A mistyped address does not parse, but is
    /// recognized by its `@` or `/` and by the option that follows it.
    fn address_len(scheme: &str, rest: &str) -> usize {
        let is_end = |&at: &usize| {
            let (address, query) = rest.split_at(at);
            Self::parse(scheme, address, "").is_some()
                || address.contains(['@', '/']) && begins_with_option(query)
                || query.starts_with("?password=")
        };
        rest.match_indices(['?', '#']).map(|(at, _)| at).find(is_end).unwrap_or(rest.len())
    }

    fn parse(scheme: &str, address: &str, query: &str) -> Option<Self> {
        let (login, location) = address.split_at(address.rfind('@').unwrap_or(0));
        // These characters would end the login.
        let login = login.replace('/', "%2F").replace('?', "%3F").replace('#', "%23");
        let url = Url::parse(&format!("{scheme}://{login}{location}{query}")).ok()?;
        let is_tls = match url.scheme() {
            "redis" | "valkey" => false,
            // Other clients skip the check of the certificate for `#insecure`. This one never does.
            "rediss" | "valkeys" if url.fragment().is_none() => true,
            _ => return None,
        };
        let host = match url.host()? {
            // People copy this from a `bind` line.
            Host::Domain("0.0.0.0") => "127.0.0.1".into(),
            Host::Domain(name) => name.into(),
            Host::Ipv4(address) => address.to_string(),
            Host::Ipv6(address) => address.to_string(),
        };
        let port = url.port().unwrap_or(PORT_DEFAULT);
        // redis-py also accepts the database as `?db=2`, and prefers that.
        let in_query = url.query_pairs().find(|(name, value)| name == "db" && !value.is_empty());
        let number = match &in_query {
            Some((_, value)) => value.as_ref(),
            None => url.path().trim_matches('/'),
        };
        let names_database = !number.is_empty();
        let database = if names_database { number.parse().ok().filter(|number| *number >= 0)? } else { 0 };
        let decode = |text| percent_decode_str(text).decode_utf8().ok().map(String::from);
        let (user, password) = match (url.username(), url.password()) {
            ("", None) => (None, None),
            ("", Some(password)) => (None, Some(decode(password)?)),
            (user, Some(password)) => (Some(decode(user)?), Some(decode(password)?)),
            // An empty password is for a user with `nopass`.
            (user, None) if login.ends_with(':') => (Some(decode(user)?), Some(String::new())),
            (_, None) => return None,
        };
        Some(Self { host, port, database, names_database, is_tls, user, password })
    }

    /// The URL for a command that the user is to type. A placeholder stands for the login.
    pub(super) fn example(&self) -> String {
        let login = match (&self.user, &self.password) {
            (_, None) => "://",
            (None, Some(_)) => "://:PASSWORD@",
            (Some(_), Some(_)) => "://USER:PASSWORD@",
        };
        self.to_string().replacen("://", login, 1)
    }
}

/// Whether a text begins like `?client_name=`.
fn begins_with_option(text: &str) -> bool {
    let Some((name, _)) = text.strip_prefix('?').and_then(|query| query.split_once('=')) else {
        return false;
    };
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphabetic() || byte == b'_')
}

/// The URL without the login.
impl fmt::Display for RedisUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port, database, .. } = self;
        let scheme = if self.is_tls { "rediss" } else { "redis" };
        if host.contains(':') {
            write!(f, "{scheme}://[{host}]:{port}")?;
        } else {
            write!(f, "{scheme}://{host}:{port}")?;
        }
        if self.names_database { write!(f, "/{database}") } else { Ok(()) }
    }
}

impl fmt::Debug for RedisUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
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
            names_database: database > 0,
            is_tls: false,
            user: (!user.is_empty()).then(|| user.into()),
            password: password.map(str::to_owned),
        };
        for (text, expected) in [
            ("redis://localhost", url("localhost", 6379, 0, "", None)),
            ("redis://10.0.0.1:7000/3", url("10.0.0.1", 7000, 3, "", None)),
            ("redis://h/0", RedisUrl { names_database: true, ..url("h", 6379, 0, "", None) }),
            ("redis://h:7000/", url("h", 7000, 0, "", None)),
            ("redis://[::1]:7000/1", url("::1", 7000, 1, "", None)),
            ("redis://[::1]", url("::1", 6379, 0, "", None)),
            ("redis://:p%40ss@h", url("h", 6379, 0, "", Some("p@ss"))),
            ("redis://:a/b#c?d@@h", url("h", 6379, 0, "", Some("a/b#c?d@"))),
            ("rediss://h", RedisUrl { is_tls: true, ..url("h", 6379, 0, "", None) }),
            ("valkeys://h", RedisUrl { is_tls: true, ..url("h", 6379, 0, "", None) }),
            ("valkey://h/2/?protocol=3", url("h", 6379, 2, "", None)),
            ("redis://h?db=2", url("h", 6379, 2, "", None)),
            ("redis://h/2?db=", url("h", 6379, 2, "", None)),
            ("redis://me:@h", url("h", 6379, 0, "me", Some(""))),
            ("redis://0.0.0.0:1", url("127.0.0.1", 1, 0, "", None)),
            ("redis://m%C3%A9:100%@h", url("h", 6379, 0, "mé", Some("100%"))),
            ("redis://me:a:b@h:1", url("h", 1, 0, "me", Some("a:b"))),
        ] {
            assert_eq!(RedisUrl::read(text), Ok(expected), "{text}");
        }
        for bad in [
            "redis://",
            "redis://h:x",
            "redis://h/x",
            "redis://me@h",
            "http://h",
            "unix:///redis.sock",
            "redis://h/-1",
            "redis://:%ff@h",
            "rediss://h/#insecure",
        ] {
            assert!(RedisUrl::read(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn an_at_sign_in_the_query_never_names_the_host() {
        for (text, same) in [
            ("redis://h:7000?client_name=me@example.com", "redis://h:7000"),
            ("redis://:secret@h/2?client_name=me@example.com", "redis://:secret@h/2"),
            ("redis://:a?b@h/2?protocol=3&password=p@ss", "redis://:a%3Fb@h/2"),
            ("redis://me:a?b=c@h", "redis://me:a%3Fb%3Dc@h"),
            ("redis://:a?b@h?db=2", "redis://:a%3Fb@h/2"),
        ] {
            assert_eq!(RedisUrl::read(text).unwrap(), RedisUrl::read(same).unwrap(), "{text}");
        }
        // These could as well have a password with a `?` or `#`.
        for unclear in ["redis://:p@ss?x=y@h", "redis://:pw@h/0?me@other", "redis://:pw@h/0#me@other"] {
            assert!(RedisUrl::read(unclear).unwrap_err().contains("%40"), "{unclear}");
        }
        for mistyped in ["redis://:pw@h/typo?client_name=me@other", "redis://h:637900?password=s3@cret"] {
            assert!(RedisUrl::read(mistyped).is_err(), "{mistyped}");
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
