//! A server's health: one state, from which readiness, summary and advice are derived.
//!
//! The state is encoded by name, so a release can add states without breaking older clients.

use std::fmt::Display;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::wire;

/// The health of one server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Health {
    /// The worst state that applies.
    pub state: HealthState,
    /// Details, printed after the server's name and a colon. Empty if the server is healthy.
    #[serde(with = "wire::text")]
    pub reason: String,
}

impl Health {
    /// A state with its reason.
    #[must_use]
    pub fn new(state: HealthState, reason: impl Into<String>) -> Self {
        Self { state, reason: reason.into() }
    }

    /// The health of a server whose disk has too few bytes free.
    #[must_use]
    pub fn disk_full(data_dir: &str, free: u64, needed: u64) -> Self {
        let reason = format!("{data_dir} has {free} bytes free, but needs {needed} (disk_free_bytes_min)");
        Self::new(HealthState::DiskFull, reason)
    }

    /// The state, its reason and the advice, in sentences about this server.
    #[must_use]
    pub fn describe(&self, server: impl Display) -> String {
        let mut text = format!("{server} {}", self.state.summary());
        // This reason would repeat the summary.
        if !self.reason.is_empty() && self.state != HealthState::Left {
            text.extend([": ", &self.reason]);
        }
        text.extend(self.state.advice().into_iter().flat_map(|advice| [". ", advice]));
        text
    }
}

/// The state of a server that answers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum HealthState {
    /// All is well.
    #[default]
    Ok,
    /// The server has joined and is receiving its keys, or it is pulling a large collection. It serves meanwhile.
    Filling,
    /// The certificate of the server's process expires soon.
    CertExpiring,
    /// The server reaches another one by UDP, but not by TCP.
    TcpBlocked,
    /// The certificate of the server's process has expired.
    CertExpired,
    /// The disk has too little space for puts.
    DiskFull,
    /// Rollback detection found that the disk is an older copy, such as a restored backup.
    OlderCopy,
    /// The disk has data, but the view lists another disk for this server.
    OtherDisk,
    /// The disk is empty, and has not replaced the server's old one yet.
    EmptyDisk,
    /// A commit has been stalled for a long time.
    DiskHangs,
    /// A write to the disk has failed.
    StoreFailed,
    /// The server has left the cluster.
    Left,
    /// The server is on another ring than the client. This is the client's finding: no server reports it.
    OtherRing,
    /// A state of a later release.
    Unknown,
    /// The disk was rolled back, so the server does not vote on registers. It serves quorum keys after their repair.
    NoVote,
    /// The server's wall clock differs from those of most others. Registers use the others' time meanwhile.
    ClockOff,
    /// The server does not vote on registers, because for a long time too few servers have confirmed its disk.
    VoteWithheld,
    /// The server's data belongs to another cluster than the one that runs under the same server names.
    OtherCluster,
    /// The server holds a collection that is close to the size limit.
    KeyNearlyFull,
    /// The Redis front end has been running a script or transaction for seconds, and other commands wait for it.
    LongStep,
    /// The loss of the server's machine would lose acknowledged writes, because it holds most copies of some keys.
    AtRisk,
}

impl HealthState {
    /// The states that a server of this release reports, from the best to the worst.
    pub const REPORTED: &[Self] = &[
        Self::Ok,
        Self::AtRisk,
        Self::KeyNearlyFull,
        Self::CertExpiring,
        Self::ClockOff,
        Self::LongStep,
        Self::Filling,
        Self::TcpBlocked,
        Self::VoteWithheld,
        Self::NoVote,
        Self::CertExpired,
        Self::DiskFull,
        Self::OlderCopy,
        Self::OtherDisk,
        Self::OtherCluster,
        Self::EmptyDisk,
        Self::DiskHangs,
        Self::StoreFailed,
        Self::Left,
    ];

    /// The state's name in JSON, metrics and logs.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::AtRisk => "at_risk",
            Self::Filling => "filling",
            Self::KeyNearlyFull => "key_nearly_full",
            Self::LongStep => "long_step",
            Self::CertExpiring => "cert_expiring",
            Self::ClockOff => "clock_off",
            Self::NoVote => "no_vote",
            Self::VoteWithheld => "vote_withheld",
            Self::OtherCluster => "other_cluster",
            Self::TcpBlocked => "tcp_blocked",
            Self::CertExpired => "cert_expired",
            Self::DiskFull => "disk_full",
            Self::OlderCopy => "older_copy",
            Self::OtherDisk => "other_disk",
            Self::EmptyDisk => "empty_disk",
            Self::DiskHangs => "disk_hangs",
            Self::StoreFailed => "store_failed",
            Self::Left => "left",
            Self::OtherRing => "other_ring",
            Self::Unknown => "unknown",
        }
    }

    /// The state in words that follow the server's name.
    #[must_use]
    pub fn summary(self) -> &'static str {
        match self {
            Self::Ok => "is healthy",
            Self::AtRisk => "would take data with it if its machine were lost",
            Self::Filling => "is being filled",
            Self::KeyNearlyFull => "holds a collection that is nearly full",
            Self::LongStep => "runs a long script or transaction",
            Self::CertExpiring => "has a certificate that expires soon",
            Self::ClockOff => "has a clock that is off",
            Self::NoVote => "does not vote on registers",
            Self::VoteWithheld => "withholds its vote on registers",
            Self::OtherCluster => "has the data of another cluster",
            Self::TcpBlocked => "cannot reach all servers by TCP",
            Self::CertExpired => "has an expired certificate",
            Self::DiskFull => "has a full disk",
            Self::OlderCopy => "runs on an older copy of its disk",
            Self::OtherDisk => "runs on another disk",
            Self::EmptyDisk => "has an empty disk",
            Self::DiskHangs => "has a disk that hangs",
            Self::StoreFailed => "takes no writes",
            Self::Left => "has left the cluster",
            Self::OtherRing => "is on another ring",
            Self::Unknown => "is in a state that this release does not know",
        }
    }

    /// What the operator should do; `None` if nothing.
    #[must_use]
    pub fn advice(self) -> Option<&'static str> {
        Some(match self {
            Self::Ok | Self::Filling => return None,
            Self::AtRisk => {
                "With fewer than three machines, add one. With fewer than three copies, run 'dkvs-client cluster \
                 copies 3'. Give servers that share a machine one zone ('dkvs-client cluster zone IP PORT NAME')"
            }
            Self::KeyNearlyFull => {
                "Remove elements, or spread them over several keys or bundles. 'dkvs-client largest' lists such keys, \
                 and with --db those in a bundle"
            }
            Self::LongStep => {
                "Wait for it. If it is a script that will not end, send SCRIPT KILL to any server"
            }
            Self::CertExpiring | Self::CertExpired => "Renew the certificate, and send the server SIGHUP",
            Self::ClockOff => "Synchronize its clock, as by NTP",
            Self::NoVote => {
                "Start it on an empty data directory. If half or more of a key's owners are in this state, use \
                 'dkvs-client cluster recover --registers' instead"
            }
            Self::VoteWithheld => "Start those servers, or give them up as 'dkvs-client cluster status' says",
            Self::OtherCluster => {
                "Delete nothing. To make it a server of the running cluster, move its data directory aside, and start \
                 it on an empty one. To keep its own, stop that cluster, and restart it"
            }
            Self::TcpBlocked => "Open the servers' ports for TCP as well as UDP",
            Self::DiskFull => "Make space on the disk",
            Self::OlderCopy | Self::OtherDisk => {
                "Start it on the right data directory, or on an empty one. If its servers.txt has only former \
                 servers, first list the present ones there"
            }
            Self::EmptyDisk => {
                "It takes its place by itself if its keys have other copies, all other servers are up and no other \
                 disk is being replaced. Otherwise 'dkvs-client cluster status' names the command"
            }
            Self::DiskHangs | Self::StoreFailed => "Check the disk, then restart the server",
            Self::Left => "It can be stopped",
            Self::OtherRing => {
                "Give the server and the client the same servers.txt. If the server was emptied, and its file has only \
                 former servers, list the present ones there, and empty it again"
            }
            Self::Unknown => "Ask with a client of the server's release",
        })
    }

    /// Whether something is broken now, or the loss of one machine would lose data. Other states are warnings.
    #[must_use]
    pub fn is_fault(self) -> bool {
        !matches!(
            self,
            Self::Ok
                | Self::Filling
                | Self::CertExpiring
                | Self::ClockOff
                | Self::KeyNearlyFull
                | Self::LongStep
        )
    }

    /// Whether the server accepts puts.
    #[must_use]
    pub fn takes_writes(self) -> bool {
        matches!(
            self,
            Self::Ok
                | Self::AtRisk
                | Self::Filling
                | Self::KeyNearlyFull
                | Self::LongStep
                | Self::CertExpiring
                | Self::ClockOff
                | Self::TcpBlocked
                | Self::CertExpired
                | Self::NoVote
                | Self::VoteWithheld
        )
    }

    /// Whether a load balancer should send clients to the server. Clients would reject an expired certificate. A server
    /// with a full disk still serves the reads, deletes and workers that make space, and its peers are often full too.
    #[must_use]
    pub fn is_ready(self) -> bool {
        (self.takes_writes() || self == Self::DiskFull) && self != Self::CertExpired
    }

    /// Whether a restart may help.
    #[must_use]
    pub fn needs_restart(self) -> bool {
        matches!(self, Self::DiskHangs | Self::StoreFailed)
    }

    /// Whether the server is excluded from its cluster, and so does not serve.
    #[must_use]
    pub fn is_excluded(self) -> bool {
        matches!(self, Self::OlderCopy | Self::OtherDisk | Self::OtherCluster | Self::EmptyDisk | Self::Left)
    }
}

impl Serialize for HealthState {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        wire::text::serialize(self.name(), to)
    }
}

impl<'de> Deserialize<'de> for HealthState {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let name = wire::text::deserialize(from)?;
        Ok(Self::REPORTED.iter().copied().find(|state| state.name() == name).unwrap_or(Self::Unknown))
    }
}
