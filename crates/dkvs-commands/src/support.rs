//! Which commands of Redis work in DKVS, and where.
//!
//! A client can judge a Redis by this, without linking the front end. `support.txt` is a record of the front end's
//! command table, which a test there checks and writes.

/// How far DKVS supports a command of Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    /// It works in every database. Some options may still need an atomic one, such as `NX` of `SET`.
    Everywhere,
    /// It needs a register, or a key that merges if the command [does](crate::Command::merges).
    Atomic,
    /// With several keys, it is one step only in a bundle.
    OneKey,
    /// It is refused, for this reason.
    Refused(&'static str),
    /// DKVS does not know it.
    Unknown,
}

/// Lines of a label, a colon and names.
const RECORD: &str = include_str!("support.txt");

/// Commands that the front end does not know, for a reason.
const LACKING: &str = "no step reaches two databases: move";

impl Support {
    /// Its words in the record.
    #[doc(hidden)]
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Everywhere => "everywhere",
            Self::Atomic => "atomic",
            Self::OneKey => "one key",
            Self::Refused(reason) => reason,
            Self::Unknown => "unknown",
        }
    }
}

/// The support for a command. `name` is as in `INFO commandstats`: in lower case, and `config|get` for a subcommand.
#[must_use]
pub fn support(name: &str) -> Support {
    let mut lines = RECORD.lines().chain(LACKING.lines()).filter_map(|line| line.split_once(": "));
    let Some((label, _)) = lines.find(|(_, names)| names.split(' ').any(|known| known == name)) else {
        return Support::Unknown;
    };
    let mut supported = [Support::Everywhere, Support::Atomic, Support::OneKey].into_iter();
    supported.find(|support| support.label() == label).unwrap_or(Support::Refused(label))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_subcommand_has_its_own_support() {
        assert_eq!(support("config|get"), Support::Everywhere);
        assert_eq!(support("function|load"), Support::Unknown);
        assert_eq!(support("xgroup|create"), Support::Atomic);
        assert_eq!([support(""), support("|"), support("hge")], [Support::Unknown; 3]);
    }
}
