//! Lets root work on a service's data directory without locking the service out.
//!
//! New files are private. So after `sudo dkvs-server check`, or a start by hand, the service's user could not read
//! them.

use std::path::Path;

/// Makes new files belong to the owner of `directory`, if root runs this and another user owns it. Root keeps its
/// privileges.
///
/// The change applies to this thread and those that it starts, so call this before a runtime is built.
#[cfg(target_os = "linux")]
pub(crate) fn create_files_as_owner_of(directory: &Path) {
    use rustix::process::{Gid, Uid, geteuid};
    use rustix::thread::{capabilities, set_capabilities, set_thread_res_gid, set_thread_res_uid};

    let Ok(found) = rustix::fs::stat(directory) else { return };
    let user = Uid::from_raw(found.st_uid);
    let group = Gid::from_raw(found.st_gid);
    if !geteuid().is_root() || user.is_root() {
        return;
    }
    // The real user stays root, so the kernel only suspends the capabilities, and they can be restored. A container may
    // forbid these calls, and then the process continues as root.
    let _ = capabilities(None).and_then(|rights| {
        set_thread_res_gid(None, group, None)?;
        set_thread_res_uid(None, user, None)?;
        set_capabilities(None, rights)
    });
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn create_files_as_owner_of(_: &Path) {}
