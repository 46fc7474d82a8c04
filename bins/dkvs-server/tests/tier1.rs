//! The first tier of the real server. Each test runs it in a directory of its own.

#![cfg(unix)]
#![allow(clippy::unwrap_used, reason = "a failure here is a failed test")]

mod check {
    pub(crate) mod helpers;
    mod tier1;
}

mod health {
    mod tier1;
}

mod helpers {
    pub(crate) mod server;
}

mod local_cluster {
    pub(crate) mod helpers;
    mod tier1;
}

mod machines {
    #[cfg(target_os = "linux")]
    pub(crate) mod helpers;
    #[cfg(target_os = "linux")]
    mod tier1;
}

mod one_server {
    pub(crate) mod helpers;
    mod joining_tier1;
    mod tier1;
}

mod security {
    pub(crate) mod helpers;
    mod systemd_tier1;
    mod tier1;
}

mod settings {
    mod arguments_tier1;
    mod environment_tier1;
    mod files_tier1;
}
