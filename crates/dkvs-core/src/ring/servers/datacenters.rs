//! The datacenters of a list of servers, and the copies that each keeps.

use std::collections::{BTreeMap, BTreeSet};

use super::name::excerpt;
use super::{ServerEntry, ServerList, ServersError, ServersFault, digits};

/// Most datacenters in one list.
pub const DATACENTERS_MAX: usize = 8;

/// The first word of the line that sets the copies of datacenters.
pub(super) const COPIES_WORD: &str = "copies";

/// The number of copies for each datacenter that overrides the cluster's N.
pub type OwnCopies = BTreeMap<String, usize>;

impl ServerEntry {
    /// The datacenter that the server's zone names.
    #[must_use]
    pub fn datacenter(&self) -> Option<&str> {
        self.zone.as_ref()?.datacenter()
    }
}

impl ServerList {
    /// The names of its datacenters, in order. Empty if its servers are in none.
    #[must_use]
    pub fn datacenters(&self) -> BTreeSet<&str> {
        self.iter().filter_map(ServerEntry::datacenter).collect()
    }

    /// The datacenters that override the cluster's N, with their numbers of copies.
    #[must_use]
    pub fn own_copies(&self) -> &OwnCopies {
        &self.copies
    }

    /// The same servers, with these numbers of copies.
    ///
    /// # Errors
    /// If a datacenter is unknown, or has too few servers.
    pub fn with_own_copies(self, copies: OwnCopies) -> Result<Self, ServersFault> {
        for (name, &copies) in &copies {
            let servers = self.check_datacenter(name)?;
            if !(1..=servers).contains(&copies) {
                return Err(ServersFault::Copies { datacenter: name.clone(), copies, servers });
            }
        }
        Ok(Self { copies, ..self })
    }

    /// The same servers, whose datacenters all keep the cluster's N.
    #[must_use]
    pub fn without_own_copies(self) -> Self {
        Self { copies: OwnCopies::new(), ..self }
    }

    /// A list of `entries` that replaces this one. The datacenters that remain keep their numbers of copies.
    ///
    /// # Errors
    /// The errors of [`ServerList::new`] and [`ServerList::with_own_copies`].
    pub fn edited(&self, entries: Vec<ServerEntry>) -> Result<Self, ServersError> {
        let list = Self::new(entries)?;
        let mut copies = self.copies.clone();
        copies.retain(|name, _| list.check_datacenter(name).is_ok());
        list.with_own_copies(copies).map_err(|fault| ServersError {
            file: super::LIST.into(),
            line: None,
            fault,
        })
    }

    /// The number of servers in a datacenter.
    ///
    /// # Errors
    /// If no server is in that datacenter.
    pub fn check_datacenter(&self, name: &str) -> Result<usize, ServersFault> {
        match self.iter().filter(|entry| entry.datacenter() == Some(name)).count() {
            0 => Err(ServersFault::UnknownDatacenter {
                name: excerpt(name),
                known: self.datacenters().into_iter().map(String::from).collect(),
            }),
            servers => Ok(servers),
        }
    }
}

/// Reads words such as `eu=3`.
///
/// # Errors
/// If a word has another form, or repeats a name.
pub fn parse_copies<'a>(words: impl IntoIterator<Item = &'a str>) -> Result<OwnCopies, ServersFault> {
    let mut all = OwnCopies::new();
    for word in words {
        let pair = word.split_once('=').and_then(|(name, copies)| Some((name.to_owned(), digits(copies)?)));
        if pair.is_none_or(|(name, copies)| all.insert(name, copies).is_some()) {
            return Err(ServersFault::CopiesWord { value: excerpt(word) });
        }
    }
    Ok(all)
}

/// Checks that a server is in a datacenter exactly if the `first` one is, and adds its datacenter to `names`, which is
/// limited.
pub(super) fn check_next(
    entry: &ServerEntry,
    first: &ServerEntry,
    names: &mut BTreeSet<String>,
) -> Result<(), ServersFault> {
    if let (None, Some(datacenter)) | (Some(datacenter), None) = (entry.datacenter(), first.datacenter()) {
        let without = if entry.datacenter().is_none() { entry } else { first };
        return Err(ServersFault::NoDatacenter { name: without.name.clone(), datacenter: datacenter.into() });
    }
    names.extend(entry.datacenter().map(String::from));
    if names.len() > DATACENTERS_MAX { Err(ServersFault::TooManyDatacenters) } else { Ok(()) }
}

pub(super) fn advice(known: &[String]) -> String {
    match known {
        [] => "no server has one: a zone names it, as in eu/rack-1".into(),
        _ => format!("choose one of {}", known.join(", ")),
    }
}
