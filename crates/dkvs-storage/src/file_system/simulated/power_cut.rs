//! What a power cut leaves of a simulated disk.
//!
//! Each file and directory has its own fate, so a later change often survives an earlier one that is lost.

use super::disk::{Disk, Inode, ROOT, SECTOR_LEN, WriteState, Written};
use super::random::Random;

/// How many of the unsynced changes reach the disk.
#[derive(Clone, Copy)]
enum Survivors {
    None,
    Some,
    All,
}

impl Disk {
    /// The disk after a power cut that keeps only what is synced.
    pub(crate) fn synced_image(&self) -> Self {
        self.image(&mut |inode| inode.after_power_cut(Survivors::None, &mut Random::new(0)))
    }

    /// The disk after a power cut that keeps what is synced, and a random part of the rest.
    pub(crate) fn torn_image(&self, random: &mut Random) -> Self {
        self.image(&mut |inode| {
            let survivors = random.pick(&[Survivors::None, Survivors::Some, Survivors::All]);
            inode.after_power_cut(survivors, random)
        })
    }

    fn image(&self, cut: &mut dyn FnMut(&Inode) -> Inode) -> Self {
        let mut image = Self { inodes: Vec::new() };
        self.copy_tree(ROOT, cut, &mut image);
        image
    }

    /// Copies an inode and all below it into `image`, each through `cut`. Returns the inode number of the copy.
    fn copy_tree(&self, inode: usize, cut: &mut dyn FnMut(&Inode) -> Inode, image: &mut Self) -> usize {
        let number = image.inodes.len();
        image.inodes.push(Inode::default());
        let mut copy = cut(&self.inodes[inode]);
        for child in copy.names.values_mut() {
            *child = self.copy_tree(*child, cut, image);
        }
        copy.synced_names = copy.names.clone();
        image.inodes[number] = copy;
        number
    }
}

impl Inode {
    fn after_power_cut(&self, survivors: Survivors, random: &mut Random) -> Self {
        let mut names = self.synced_names.clone();
        for link in &self.unsynced_links {
            if survivors.include_next(random) {
                link.apply(&mut names);
            }
        }
        let mut writes = Vec::new();
        for written in &self.writes {
            if written.state == WriteState::Synced {
                writes.push(written.clone());
            } else if survivors.include_next(random) {
                writes.extend(written.surviving_sectors(survivors, random));
            }
        }
        Self { is_dir: self.is_dir, writes, names, ..Self::default() }
    }
}

impl Written {
    fn surviving_sectors(&self, survivors: Survivors, random: &mut Random) -> Vec<Self> {
        if survivors.include_next(random) {
            return vec![self.part(self.offset, self.end())];
        }
        let mut parts = Vec::new();
        for sector in self.offset / SECTOR_LEN..self.end().div_ceil(SECTOR_LEN) {
            if random.one_in(2) {
                let start = self.offset.max(sector * SECTOR_LEN);
                parts.push(self.part(start, self.end().min((sector + 1) * SECTOR_LEN)));
            }
        }
        if random.one_in(2) {
            // The file's length has reached the disk without the bytes.
            parts.push(self.part(self.end(), self.end()));
        }
        parts
    }

    fn part(&self, start: usize, end: usize) -> Self {
        let bytes = self.bytes.slice(start - self.offset..end - self.offset);
        Self { offset: start, bytes, state: WriteState::Synced }
    }
}

impl Survivors {
    fn include_next(self, random: &mut Random) -> bool {
        match self {
            Self::None => false,
            Self::Some => random.one_in(2),
            Self::All => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use rustix::io::Errno;

    use super::*;
    use crate::file_system::simulated::SimulatedFileSystem;
    use crate::file_system::{Access, FileSystem};

    /// The first byte of each sector of a file, in all images that were drawn. `None` if the file is gone.
    fn outcomes(fs: &SimulatedFileSystem, path: &str) -> BTreeSet<Option<Vec<u8>>> {
        let outcome = |seed| {
            let image = SimulatedFileSystem::new(fs.disk().torn_image(&mut Random::new(seed)));
            Some(image.read(Path::new(path)).ok()?.into_iter().step_by(SECTOR_LEN).collect())
        };
        (0..1_000).map(outcome).collect()
    }

    #[test]
    fn the_bytes_of_a_file_and_its_name_each_need_their_own_sync() {
        let fs = SimulatedFileSystem::new(Disk::empty());
        let file = fs.open(Path::new("/file"), Access::CreateNew).unwrap();
        file.write_all_at(&[1; 2 * SECTOR_LEN], 0).unwrap();
        let torn = [vec![], vec![1], vec![0, 0], vec![0, 1], vec![1, 0], vec![1, 1]].map(Some);
        assert_eq!(outcomes(&fs, "/file"), torn.into_iter().chain([None]).collect());
        file.sync_data().unwrap();
        assert_eq!(outcomes(&fs, "/file"), [None, Some(vec![1, 1])].into());
        fs.open(Path::new("/"), Access::Read).unwrap().sync_all().unwrap();
        assert_eq!(outcomes(&fs, "/file"), [Some(vec![1, 1])].into());
    }

    #[test]
    fn a_write_whose_sync_has_failed_can_be_read_and_never_becomes_durable() {
        let fs = SimulatedFileSystem::new(Disk::empty());
        let file = fs.open(Path::new("/file"), Access::CreateNew).unwrap();
        fs.open(Path::new("/"), Access::Read).unwrap().sync_all().unwrap();
        file.write_all_at(&[1], 0).unwrap();
        fs.fail(fs.operations().len(), Errno::IO);
        file.sync_data().unwrap_err();
        file.sync_data().unwrap();
        assert_eq!(fs.read(Path::new("/file")).unwrap(), [1]);
        assert!(outcomes(&fs, "/file").contains(&Some(vec![])));
    }
}
