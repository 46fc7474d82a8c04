//! Prepares a log filter for `Targets` of `tracing-subscriber`, for both programs.
//!
//! People write `RUST_LOG` for `EnvFilter`, which has a richer syntax, but needs a regex engine. `Targets` would
//! silently misread some of that syntax.

/// Converts a filter to the syntax of `Targets`. It drops directives for spans, which only other programs have.
///
/// # Errors
/// Fails if a directive begins with neither a target nor a level.
pub fn for_targets(text: &str) -> Result<String, String> {
    let mut directives = Vec::new();
    let mut is_in_brackets = false;
    let is_separator = |character| {
        is_in_brackets = character == '[' || is_in_brackets && character != ']';
        character == ',' && !is_in_brackets
    };
    for directive in text.split(is_separator).map(str::trim) {
        if directive.is_empty() || is_for_spans(directive) {
            continue;
        }
        if !directive.starts_with(|first: char| first.is_alphanumeric() || "_-:[".contains(first)) {
            return Err(format!("{directive:?} is neither a level nor TARGET=LEVEL"));
        }
        // A target without a level logs everything.
        directives.push(directive.trim_end_matches('='));
    }
    Ok(directives.join(","))
}

/// Whether a directive selects spans. Every bracketed form does, except `[{FIELD}]`, which selects events.
fn is_for_spans(directive: &str) -> bool {
    let in_brackets = directive.split(['[', ']']).nth(1);
    in_brackets.is_some_and(|text| !text.starts_with('{') || text.contains(['=', ',']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_keeps_its_meaning_or_is_refused() {
        for (text, expected) in [
            ("warn, dkvs_net=debug,", "warn,dkvs_net=debug"),
            ("dkvs_net=", "dkvs_net"),
            ("dkvs[{server}]=info", "dkvs[{server}]=info"),
            ("shop[request{c=1,d=2,e=3}]=trace,info", "info"),
        ] {
            assert_eq!(for_targets(text).unwrap(), expected);
        }
        for slip in ["*=info", "\"info\"", "=info"] {
            assert!(for_targets(slip).is_err(), "{slip}");
        }
    }
}
