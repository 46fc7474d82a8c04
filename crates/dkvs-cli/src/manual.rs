//! Files that belong to an installation: completions for shells, and man pages.

use dkvs_bulk::terminal::check_path;

use crate::args::{self, ManualOp};
use crate::failure::Failure;
use crate::output::Output;

const PROGRAM: &str = "dkvs-client";

pub(crate) fn run(op: &ManualOp, out: &mut Output) -> Result<(), Failure> {
    let mut command = args::command();
    match op {
        ManualOp::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(*shell, &mut command, PROGRAM, &mut script);
            out.bytes(&script)
        }
        ManualOp::Man { directory: Some(directory) } => {
            check_path(directory).map_err(Failure::Usage)?;
            let failed = |error| Failure::File { path: directory.clone(), error };
            std::fs::create_dir_all(directory).map_err(failed)?;
            clap_mangen::generate_to(command, directory).map_err(failed)
        }
        ManualOp::Man { directory: None } => {
            let mut page = Vec::new();
            clap_mangen::Man::new(command).render(&mut page).map_err(Failure::Stdout)?;
            out.bytes(&page)
        }
    }
}
