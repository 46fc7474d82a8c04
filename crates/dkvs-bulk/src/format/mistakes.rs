//! Explains to the user why a line is not a valid line of an export.

/// Names the format of a line that does not begin like an object.
pub(super) fn other_format(line: &[u8]) -> &'static str {
    match line.trim_ascii_start() {
        [b'[', ..] => "it is a JSON array; jq -c '.[]' makes a line of each element",
        line if line.starts_with(b"REDIS0") || line.starts_with(b"VALKEY0") => {
            "it is an RDB file; load it into a Redis, and import redis://HOST:PORT"
        }
        [b'*', b'0'..=b'9', ..] => {
            "it is the Redis protocol; load it into a Redis, and import redis://HOST:PORT"
        }
        line if line.contains(&0) => "it is binary data",
        [b'#', ..] | [b'/', b'/', ..] => "it is a comment, which JSON does not have",
        line if line.iter().any(|byte| b",;\t".contains(byte)) => "it looks like CSV or TSV, not JSON",
        _ => "it is not a JSON object",
    }
}

/// Says what is wrong with an object. Serde names neither the field nor the cause, and counts each line as line 1.
pub(super) fn mistake(line: &[u8], error: &serde_json::Error) -> String {
    let Ok(text) = std::str::from_utf8(line) else {
        let cause = if error.is_eof() { "it is cut off" } else { "it is not UTF-8: save the file as UTF-8" };
        return cause.into();
    };
    let object: serde_json::Value = serde_json::from_str(text).unwrap_or_default();
    for name in ["key", "partition", "sort", "value"] {
        let kind = match object[name] {
            serde_json::Value::Null | serde_json::Value::String(_) => continue,
            serde_json::Value::Bool(_) => "a boolean",
            serde_json::Value::Number(_) => "a number",
            serde_json::Value::Array(_) => "an array",
            serde_json::Value::Object(_) => "an object",
        };
        return format!(
            "\"{name}\" is {kind}, and must be a string; jq -c '.{name} |= tostring' converts it"
        );
    }
    if !object["expires"].is_null() && !object["expires"].is_u64() {
        return "\"expires\" must be a whole number of milliseconds since 1970".into();
    }
    if let Some(name) =
        ["db", "version"].iter().find(|name| !object[name].is_null() && !object[name].is_u64())
    {
        return format!("\"{name}\" must be a whole number, at least 0");
    }
    if error.is_eof() {
        "the object does not end in this line: the file is cut off, or indented (jq -c . undoes that)".into()
    } else if text.contains("}\r{") {
        "the lines end in CR: save the file with LF or CR LF".into()
    } else if text.ends_with("},") {
        "it ends in a comma, as in a JSON array".into()
    } else {
        error.to_string().replace(" at line 1 column ", " at column ")
    }
}
