//! The second tier of the real server: the details and failures of each feature, tests that need root, and those of its
//! build script.

#![cfg(unix)]
#![allow(clippy::unwrap_used, reason = "a failure here is a failed test")]

mod check {
    pub(crate) mod helpers;
    mod root_tier2;
    mod tier2;
}

mod health {
    #[cfg(target_os = "linux")]
    mod load_balancer_tier2;
    mod tier2;
}

mod helpers {
    pub(crate) mod server;
}

mod local_cluster {
    pub(crate) mod helpers;
    mod tier2;
}

mod machines {
    #[cfg(target_os = "linux")]
    pub(crate) mod helpers;
    #[cfg(target_os = "linux")]
    mod tier2;
}

mod one_server {
    mod commit_tier2;
    #[cfg(target_os = "linux")]
    mod descriptors_tier2;
    mod early_signals_tier2;
    pub(crate) mod helpers;
    mod log_tier2;
    mod tier2;
}

mod security {
    pub(crate) mod helpers;
    mod systemd_tier2;
    mod tier2;
}
