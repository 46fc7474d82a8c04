//! Settings from environment variables: `DKVS_` and the key in upper case. They rank between the file and the flags.
//! Only the revoked names add up instead.
//!
//! Values have no quotes, and commas separate the items of a list. An empty variable counts as unset. Variables that
//! resemble no setting are ignored, because the client and Kubernetes use the same prefix.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use anyhow::{anyhow, bail};
use dkvs_auth::Secrets;
use serde::de::{self, Deserialize, Deserializer, Visitor};
use toml::{Table, Value};

use crate::config::{Config, in_plain_words};
use crate::load_credential;
use crate::variable_slips::{Misspelt, misspelt, stray_characters};

/// The settings that make sense only for one server, and not for a local cluster.
const OF_ONE_SERVER: [&str; 5] = ["config", "listen", "advertise", "ring_file", "join"];

/// Combines the defaults, the file if there is one, and the environment.
pub(crate) fn load_config(file: Option<&Path>) -> anyhow::Result<Config> {
    let variables = settings(variable)?;
    let mut config = match file {
        Some(path) => Config::read_under(path, &variables)?,
        None => variables.try_into()?,
    };
    load_credential::substitute(&mut config);
    Ok(config)
}

/// Like [`load_config`], for a process that may still re-execute itself. It skips a pipe, which can be read only once,
/// and leaves errors to [`load_config`].
#[cfg(target_os = "linux")]
pub(crate) fn peek_config(file: Option<&Path>) -> Config {
    load_config(file.filter(|path| path.is_file())).unwrap_or_default()
}

/// Warns of misspelt variables.
///
/// # Errors
/// Fails if a misspelt variable would make the server start on its default directory.
pub(crate) fn check_names(config: &Config) -> anyhow::Result<()> {
    let keys = [keys(), &["config"]].concat();
    let names = std::env::vars_os().filter(|(_, value)| !value.is_empty()).map(|(name, _)| name);
    for Misspelt { name: given, key } in names.filter_map(|name| misspelt(&name.to_string_lossy(), &keys)) {
        let message = format!("the variable {given:?} is no setting; did you mean {}?", name(key));
        if matches!(key, "data_dir" | "config") && config.data_dir.is_none() && !config.memory {
            bail!("{message} Rename or unset it, or name the directory with --data-dir");
        }
        tracing::warn!("{message}");
    }
    Ok(())
}

/// Returns the variable for `key`, unless it is unset or empty.
pub(crate) fn variable(key: &str) -> Option<OsString> {
    std::env::var_os(name(key)).filter(|value| !value.is_empty())
}

/// The configuration file that `DKVS_CONFIG` names.
pub(crate) fn config_file() -> Option<PathBuf> {
    variable("config").map(PathBuf::from)
}

pub(crate) fn describes_one_server() -> bool {
    OF_ONE_SERVER.into_iter().any(|key| variable(key).is_some())
}

/// The settings that `variable` has values for, as a file would have them.
fn settings(variable: impl Fn(&str) -> Option<OsString>) -> anyhow::Result<Table> {
    let mut table = Table::new();
    for &key in keys() {
        let Some(value) = variable(key) else { continue };
        let Some(text) = value.to_str() else { bail!("{} is {value:?}, which is not UTF-8", name(key)) };
        // Errors show the name of a file, so a secret in its place would end up in the log.
        if matches!(key, "cluster_key" | "tls_key") && looks_like_a_secret(text) {
            bail!("{} must be the name of a file, and not its content", name(key));
        }
        if let Some(slip) = stray_characters(text) {
            bail!("{} is {text:?}: {slip}", name(key));
        }
        let value = typed(key, text).map_err(|reason| anyhow!("{} is {text:?}: {reason}", name(key)))?;
        table.insert(key.into(), value);
    }
    // Like --data-dir, the variable overrides `memory = true` in the file.
    if table.contains_key("data_dir") && *table.entry("memory").or_insert(false.into()) == true.into() {
        bail!("DKVS_MEMORY and DKVS_DATA_DIR cannot be used together: unset one");
    }
    Ok(table)
}

fn looks_like_a_secret(text: &str) -> bool {
    text.contains('\n') || text.starts_with("-----") || Secrets::parse(text, "").is_ok()
}

fn name(key: &str) -> String {
    format!("DKVS_{}", key.to_uppercase())
}

/// Reads `text` as the type that the setting `key` has.
fn typed(key: &str, text: &str) -> Result<Value, String> {
    let fits = |value: &Value| Table::from_iter([(key.to_owned(), value.clone())]).try_into::<Config>();
    let string = Value::from(text);
    let Err(error) = fits(&string) else { return Ok(string) };
    let boolean = match text {
        "true" | "1" => Some(true),
        "false" | "0" => Some(false),
        _ => None,
    };
    let list: Vec<&str> = text.split(',').map(str::trim).collect();
    let others = [text.parse::<i64>().ok().map(Value::from), boolean.map(Value::from), Some(list.into())];
    others.into_iter().flatten().find(|value| fits(value).is_ok()).ok_or_else(|| {
        let message = in_plain_words(error.message()).replace("a boolean", "true or false");
        message.rfind("expected ").map_or(message.as_str(), |start| &message[start..]).to_owned()
    })
}

/// The keys of [`Config`]. They come from serde, which hands them to any deserializer, so there is no second list to
/// keep in sync.
fn keys() -> &'static [&'static str] {
    struct Keys<'a>(&'a mut &'static [&'static str]);

    impl<'de> Deserializer<'de> for Keys<'_> {
        type Error = de::value::Error;

        fn deserialize_struct<V: Visitor<'de>>(
            self,
            _: &'static str,
            fields: &'static [&'static str],
            visitor: V,
        ) -> Result<V::Value, Self::Error> {
            *self.0 = fields;
            self.deserialize_any(visitor)
        }

        fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Self::Error> {
            Err(de::Error::custom("there are no values"))
        }

        serde::forward_to_deserialize_any! {
            bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct
            newtype_struct seq tuple tuple_struct map enum identifier ignored_any
        }
    }

    let mut keys: &[&str] = &[];
    let _ = Config::deserialize(Keys(&mut keys));
    keys
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{ANNOTATED, DurabilityLevel};

    fn config(variables: &[(&str, &str)]) -> Result<Config, String> {
        let variable =
            |key: &str| variables.iter().find(|(set, _)| *set == name(key)).map(|set| set.1.into());
        Ok(settings(variable).map_err(|error| error.to_string())?.try_into().unwrap())
    }

    #[test]
    fn a_value_is_read_as_the_type_of_its_setting() {
        let read = config(&[
            ("DKVS_N", "1"),
            ("DKVS_SLOPPY", "1"),
            ("DKVS_REDIS_FLUSH", "false"),
            ("DKVS_REDIS_MASTER_NAME", "7"),
            ("DKVS_REVOKED", "shop, 12"),
            ("DKVS_DURABILITY", "interval"),
            ("DKVS_REDIS_PORT", "tcp://10.0.0.1:6379"),
        ]);
        let expected = Config {
            n: Some(1),
            sloppy: true,
            redis_flush: Some(false),
            redis_master_name: "7".into(),
            revoked: vec!["shop".into(), "12".into()],
            durability: DurabilityLevel::Interval,
            ..Config::default()
        };
        assert_eq!(read, Ok(expected));
    }

    #[test]
    fn a_bad_value_is_named_with_its_variable_and_what_is_allowed() {
        for (variable, value, expected) in [
            ("DKVS_N", "three", "expected a whole number"),
            ("DKVS_N", "-1", "expected a whole number"),
            ("DKVS_MEMORY", "on", "expected true or false"),
            ("DKVS_DURABILITY", "no", "expected one of `fsync`, `interval`, `memory`"),
        ] {
            assert_eq!(config(&[(variable, value)]), Err(format!("{variable} is {value:?}: {expected}")));
        }
    }

    #[test]
    fn a_secret_in_place_of_a_file_and_data_in_memory_are_refused() {
        let file = Secrets::new([7; 32]).text();
        for secret in [&file, file.lines().last().unwrap(), "-----BEGIN PRIVATE KEY----- MIG"] {
            let expected = "DKVS_CLUSTER_KEY must be the name of a file, and not its content";
            assert_eq!(config(&[("DKVS_CLUSTER_KEY", secret)]), Err(expected.into()));
        }
        assert!(config(&[("DKVS_MEMORY", "true"), ("DKVS_DATA_DIR", "d")]).unwrap_err().contains("together"));
    }

    #[test]
    fn every_setting_has_a_variable_and_none_is_the_clients() {
        let defaults: Table = ANNOTATED.parse().unwrap();
        for (key, default) in &defaults {
            assert!(keys().contains(&key.as_str()), "{key}");
            if !default.is_array() {
                let text = default.as_str().map_or_else(|| default.to_string(), str::to_owned);
                assert_eq!(typed(key, &text).as_ref(), Ok(default));
            }
        }
        for taken in ["config", "connect", "credential", "servers", "record"] {
            assert!(!keys().contains(&taken), "{taken}");
        }
    }
}
