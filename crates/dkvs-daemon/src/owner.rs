//! Lets root work on a service's data directory without locking the service out.
//!
//! New files are private. So after `sudo dkvs-server check`, or a start by hand, the service's user could not read
//! them.

use std::path::Path;

/// If root runs this, and another user owns `directory`, then new files belong to that user. Root keeps its rights.
///
/// It holds for this thread and those that it starts, so call it before a runtime is built.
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
    // The real user stays root, so the kernel only suspends the capabilities. A container may forbid all this, and
    // then root goes on as it is.
    let _ = capabilities(None).and_then(|rights| {
        set_thread_res_gid(None, group, None)?;
        set_thread_res_uid(None, user, None)?;
        set_capabilities(None, rights)
    });
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn create_files_as_owner_of(_: &Path) {}
