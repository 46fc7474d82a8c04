//! Sets up logging to stderr.
//!
//! The filter comes from `--log`, `DKVS_LOG`, `RUST_LOG` or the configuration file, in this order, and defaults to
//! `warn`. A healthy server logs nothing at that level.
//!
//! Each directive must be a level or `TARGET=LEVEL`, because `Targets` would take the typo `inof` for a module. The
//! engines that read old data formats log every file they open, so a bare level leaves them at `warn`. Name one for
//! more, as in `fjall=info`.

use std::env;
use std::io::{self, IsTerminal};

use anyhow::{Context, anyhow, bail, ensure};
use dkvs_metrics::log_filter::for_targets;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::prelude::*;
use tracing_subscriber::{fmt, registry};

use crate::config::{Config, LogFormat};
use crate::{environment, stderr};

const ENVIRONMENT: &str = "RUST_LOG";
const LEVEL_DEFAULT: &str = "warn";

pub(crate) fn start(flag: Option<&str>, config: &Config) -> anyhow::Result<()> {
    let environment = env::var(ENVIRONMENT).ok().filter(|text| !text.is_empty());
    let (source, text) = match (flag, &environment, &config.log) {
        (Some(text), _, _) => ("--log", text),
        (None, _, Some(text)) if environment::variable("log").is_some() => ("DKVS_LOG", text.as_str()),
        (None, Some(text), _) => (ENVIRONMENT, text.as_str()),
        (None, None, Some(text)) => ("the setting log", text.as_str()),
        (None, None, None) => ("the default", LEVEL_DEFAULT),
    };
    // RUST_LOG may be meant for other programs too, so it is not checked.
    if source != ENVIRONMENT {
        check(source, text)?;
    }
    let filter = parse(text).map_err(|error| anyhow!("{source} is {text:?}: {error}"))?;
    stderr::start().context("cannot start to log")?;
    // The layer's own errors would bypass the queue, and could block or panic on stderr.
    let layer = fmt::layer().with_writer(|| stderr::Queued).log_internal_errors(false);
    let layer = match config.log_format {
        LogFormat::Human => layer.with_ansi(io::stderr().is_terminal()).boxed(),
        LogFormat::Json => layer.json().boxed(),
    };
    registry().with(layer).with(filter).try_init().map_err(|error| anyhow!("cannot start to log: {error}"))
}

fn parse(text: &str) -> anyhow::Result<Targets> {
    // Filters may name the binary, but its code logs under this crate's name.
    let text = with_quiet_engine(text).replace("dkvs_server", "dkvs_daemon");
    Ok(for_targets(&text).map_err(anyhow::Error::msg)?.parse()?)
}

/// Caps the storage engine at `warn` if the filter is a bare, more verbose level.
fn with_quiet_engine(text: &str) -> String {
    match text.parse::<LevelFilter>() {
        Ok(level) if level > LevelFilter::WARN => format!("{text},{}", dkvs_migrate::QUIET_ENGINES),
        Ok(_) | Err(_) => text.to_owned(),
    }
}

fn check(source: &str, text: &str) -> anyhow::Result<()> {
    for directive in text.split(',') {
        let level = directive.rsplit('=').next().unwrap_or(directive).trim();
        ensure!(
            !level.is_empty(),
            "{source} is {text:?}, which has an empty part; leave out the surplus comma"
        );
        if level.parse::<LevelFilter>().is_err() {
            bail!(
                "{source} is {text:?}, and {level:?} is not a level; \
                 levels are off, error, warn, info, debug and trace, alone or as TARGET=LEVEL,..."
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn a_filter_gives_each_target_its_level() {
        for (text, target, expected) in [
            ("off", "dkvs_net", None),
            ("INFO", "dkvs_net::udp", Some(Level::INFO)),
            ("trace", "fjall", Some(Level::WARN)),
            ("warn,fjall=info", "fjall", Some(Level::INFO)),
            ("warn,dkvs_net=debug", "dkvs_net::udp", Some(Level::DEBUG)),
            ("dkvs_net=debug, warn", "dkvs_cluster", Some(Level::WARN)),
            ("dkvs_net=debug", "dkvs_cluster", None),
            ("dkvs_server=info", "dkvs_daemon::running", Some(Level::INFO)),
            ("dkvs_net", "dkvs_net", Some(Level::TRACE)),
            ("info,", "dkvs_net", Some(Level::INFO)),
            ("info,shop[request{user=ada}]=trace", "dkvs_net", Some(Level::INFO)),
        ] {
            let filter = parse(text).unwrap();
            let levels = [Level::TRACE, Level::DEBUG, Level::INFO, Level::WARN, Level::ERROR];
            assert_eq!(
                levels.into_iter().find(|level| filter.would_enable(target, level)),
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn a_level_alone_is_for_dkvs() {
        assert_eq!(with_quiet_engine("info"), "info,fjall=warn,lsm_tree=warn");
        for as_it_is in ["warn", "off", "info,fjall=trace"] {
            assert_eq!(with_quiet_engine(as_it_is), as_it_is);
        }
    }

    #[test]
    fn a_misspelt_level_is_an_error() {
        for good in ["info", "WARN", "off", "dkvs_net=debug,info", "warn,dkvs_cluster=trace"] {
            check("--log", good).unwrap();
        }
        for bad in ["inof", "", "info,", "dkvs_net=loud", "7x"] {
            let error = check("--log", bad).unwrap_err().to_string();
            assert!(error.starts_with(&format!("--log is {bad:?}")), "{error}");
        }
    }
}
