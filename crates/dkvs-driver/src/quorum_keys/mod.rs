//! Requests on quorum keys. A put goes to a [coordinator](coordinate), while most [gets](get) ask the owners
//! [directly](crate::read).

pub mod context;
pub mod coordinate;
pub mod get;
pub mod got;
