//! Rewords the errors of the query parser, which are available only as text, in the manual's terms.

use axum::extract::rejection::QueryRejection;

use crate::syntax::NO_FLAG;

/// An unknown name is quoted up to this many characters.
const NAME_LEN_MAX: usize = 40;

pub(crate) fn fault(rejection: &QueryRejection) -> String {
    // The text has the form "Failed to deserialize query string: NAME: REASON", where the name may be missing.
    let text = rejection.body_text();
    let text = text.split_once(": ").map_or(&*text, |(_, rest)| rest);
    if let Some(name) = text.strip_prefix("missing field ") {
        return format!("the parameter {name} is missing");
    }
    if let Some(name) = text.strip_prefix("duplicate field ") {
        return format!("the parameter {name} is given twice");
    }
    let (name, reason) = text.split_once(": ").unwrap_or((text, ""));
    let name: String = name.escape_debug().take(NAME_LEN_MAX).collect();
    let choices =
        reason.rsplit_once(", expected ").map_or("none", |(_, all)| all.trim_start_matches("one of "));
    if reason.contains("unknown field") {
        format!("there is no parameter `{name}` here; this request takes {choices}")
    } else if reason.starts_with("unknown variant") {
        format!("{name} must be one of {choices}")
    } else if reason == NO_FLAG {
        format!("{name} is {reason}")
    } else if reason.contains("float") {
        format!("{name} must be a number of seconds, such as 60 or 0.5")
    } else if name == "add" {
        "add must be a signed 64-bit integer".into()
    } else {
        format!("{name} must be a positive 64-bit integer")
    }
}
