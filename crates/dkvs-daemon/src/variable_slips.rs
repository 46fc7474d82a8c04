//! Finds mistakes in environment variables: a misspelt name, or a value with quotes or white space left over from the
//! file that sets it.
//!
//! A server that misses `DKVS_DATA_DIR` starts on an empty directory, and looks healthy.

use std::path::Path;

/// The variables of `dkvs-client`, without the prefix.
const OF_CLIENT: [&str; 4] = ["connect", "servers", "credential", "credential_file"];

/// A name with up to this many wrong letters counts as a typo. Short names allow fewer.
const TYPOS_MAX: usize = 2;

/// A variable whose name resembles that of a setting, but does not match it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Misspelt {
    pub(crate) name: String,
    /// The key of the closest setting.
    pub(crate) key: &'static str,
}

/// Checks the name of a variable against the `keys` of all settings.
pub(crate) fn misspelt(name: &str, keys: &[&'static str]) -> Option<Misspelt> {
    let lower = name.to_lowercase();
    let given = lower.strip_prefix("dkvs")?.trim_start_matches(['_', '-', '.']);
    let is_exact = name == format!("DKVS_{}", given.to_uppercase());
    // Kubernetes describes a service called dkvs-redis by DKVS_REDIS_PORT and DKVS_REDIS_SERVICE_HOST.
    let is_of_kubernetes = given.split('_').any(|word| matches!(word, "port" | "service"));
    if is_of_kubernetes || is_exact && (keys.contains(&given) || OF_CLIENT.contains(&given)) {
        return None;
    }
    let typos = |key: &str| strsim::damerau_levenshtein(given, key);
    let is_typo = |key: &str| typos(key) <= TYPOS_MAX.min(key.len() / 3);
    let shares_word =
        |key: &str| key.split('_').any(|word| word.len() > 2 && given.split('_').any(|own| own == word));
    let alike = keys.iter().copied().filter(|key| is_typo(key) || shares_word(key));
    let key = alike.min_by_key(|key| (!is_typo(key), !key.starts_with(given), typos(key)))?;
    Some(Misspelt { name: name.into(), key })
}

/// Describes stray characters in a value, and how to fix them. A value that names an existing path is accepted as it
/// is.
pub(crate) fn stray_characters(value: &str) -> Option<&'static str> {
    let is_quoted = |quote| value.len() > 1 && value.starts_with(quote) && value.ends_with(quote);
    let slip = if value.ends_with('\r') {
        "it ends in CR: save the file that sets it with LF line ends"
    } else if value.trim() != value {
        "it begins or ends with white space: remove that"
    } else if is_quoted('"') || is_quoted('\'') {
        "it is in quotes, which 'docker run --env-file' does not strip: remove them"
    } else {
        return None;
    };
    if Path::new(value).exists() {
        return None; // A file really has this odd name.
    }
    Some(slip)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_resemble_a_setting_are_found_and_those_of_others_are_not() {
        let keys = ["n", "log", "data_dir", "cluster_key", "redis", "redis_db0"];
        let table = [
            ("DKVS_DATADIR", Some("data_dir")),
            ("DKVS_DATA_DRI", Some("data_dir")),
            ("DKVS_DATA", Some("data_dir")),
            ("dkvs_data_dir", Some("data_dir")),
            ("DKVS_KEY", Some("cluster_key")),
            ("DKVS_DATA_DIR", None),
            ("DKVS_CREDENTIAL", None),
            ("DKVS_REDIS_PORT_6379_TCP", None),
            ("DKVS_CA", None),
            ("DATA_DIR", None),
        ];
        for (name, key) in table {
            assert_eq!(misspelt(name, &keys).map(|found| found.key), key, "{name}");
        }
    }
}
