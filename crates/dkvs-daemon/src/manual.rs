//! Prints shell completions, the man page and the commented settings.

use std::io::{self, Write};

use clap::CommandFactory;
use clap_complete::Shell;

use crate::args::Args;
use crate::config::ANNOTATED;

pub(crate) fn settings() -> anyhow::Result<()> {
    Ok(io::stdout().write_all(ANNOTATED.as_bytes())?)
}

pub(crate) fn completions(shell: Shell) -> anyhow::Result<()> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Args::command(), "dkvs-server", &mut script);
    Ok(io::stdout().write_all(&script)?)
}

pub(crate) fn man() -> anyhow::Result<()> {
    let mut page = Vec::new();
    clap_mangen::Man::new(Args::command()).render(&mut page)?;
    Ok(io::stdout().write_all(&page)?)
}
