//! The first tier of the real client, which runs against servers in this process. They keep their data in memory and
//! listen on free ports.
//!
//! Each test has a cluster and a directory of its own. No test sleeps. Deadlines are long, except in tests
//! that wait for a silent server.

mod backup {
    pub(crate) mod helpers;
    mod numbering_tier1;
    pub(crate) mod restore_helpers;
    mod restore_tier1;
    mod tier1;
}

mod bundles {
    pub(crate) mod helpers;
    mod tier1;
}

mod cluster {
    mod bench_tier1;
    mod changes_tier1;
    pub(crate) mod inspection_helpers;
    mod inspection_tier1;
    mod numbers_tier1;
}

mod collections {
    pub(crate) mod streams_helpers;
    mod streams_tier1;
    mod tier1;
}

mod export {
    pub(crate) mod helpers;
    pub(crate) mod kinds_helpers;
    mod kinds_tier1;
    mod tier1;
}

mod helpers {
    pub(crate) mod cluster;
}

mod operations {
    pub(crate) mod endings_helpers;
    mod endings_tier1;
    mod items_tier1;
    mod merging_tier1;
    mod tier1;
    pub(crate) mod waiting_helpers;
    mod waiting_tier1;
}

mod redis_import {
    mod tier1;
}

mod registers {
    pub(crate) mod helpers;
    mod tier1;
}

mod terminal {
    mod control_characters_tier1;
    mod help_tier1;
}
