//! Which commands of Redis work in DKVS, and where.
//!
//! A client can check a Redis server's commands against this, without linking the front end. `support.txt` is generated
//! from the front end's command table, by a test there that also checks it.

/// How far DKVS supports a command of Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    /// The command works in every database. Some options may still need a register or a bundle, such as `NX` of `SET`.
    Everywhere,
    /// The command needs a register, or a key that merges if the command [merges](crate::Command::merges).
    Atomic,
    /// The command is atomic on several keys only in a bundle.
    OneKey,
    /// The command is refused, for this reason.
    Refused(&'static str),
    /// DKVS does not know the command.
    Unknown,
}

/// Lines of a label, a colon and names.
const RECORD: &str = include_str!("support.txt");

/// Commands that are left out of the front end's table on purpose, in the format of `RECORD` with the reason as the
/// label.
const LACKING: &str = "no step reaches two databases: move";

impl Support {
    /// The label of this level in `support.txt`.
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
