//! Laws of rings, records and quorums, checked against simple reference models, and stories for each state machine.

mod all_schedules;
mod clock_tables;
mod datacenters;
mod entry_stories;
mod failure_detector_stories;
mod last_write;
mod numbering_tables;
mod paxos;
mod placement;
mod proposer_stories;
mod quorum_numbers;
mod read_stories;
mod record_laws;
mod record_model;
mod register_tables;
mod ring;
mod route_stories;
mod slots_tables;
mod story;
mod tombstone_gc_stories;
mod views;
mod write_stories;
