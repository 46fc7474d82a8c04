//! The systems that are compared.

use clap::ValueEnum;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Name {
    Dkvs,
    /// The build of DKVS that --baseline names
    Baseline,
    Redis,
    Valkey,
    Kvrocks,
    Etcd,
    Garage,
    /// Bare datagrams
    Echo,
}

impl Name {
    /// In the order of the report's columns.
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        Self::value_variants().iter().copied()
    }

    /// Whether the report has the ratio of DKVS to it.
    pub(crate) fn is_peer(self) -> bool {
        !matches!(self, Self::Dkvs | Self::Echo)
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Dkvs => "DKVS",
            Self::Baseline => "baseline",
            Self::Redis => "Redis",
            Self::Valkey => "Valkey",
            Self::Kvrocks => "Kvrocks",
            Self::Etcd => "etcd",
            Self::Garage => "Garage",
            Self::Echo => "echo",
        }
    }
}
