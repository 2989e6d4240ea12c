//! The sources of settings: file, environment, flags; and which one wins.
//!
//! Invariant: a setting's text is kept with its source until it is parsed, so that every error can say where to look.
//! Nothing here knows what a value means.

use std::collections::BTreeMap;
use std::path::Path;

use toml::Spanned;

use super::error::{ConfigError, Source};
use super::settings::{DefaultValue, PREFIX, SETTINGS, find};

/// Environment variables that other parts of Braid use: the path of the file, and the client's settings.
const OTHERS: &[&str] = &[
    "BRAID_CONFIG",
    "BRAID_ENDPOINT",
    "BRAID_ENDPOINTS",
    "BRAID_CA",
    "BRAID_CLIENT_ZONE",
    "BRAID_KEY",
    "BRAID_KEY_FILE",
    "BRAID_KINESIS_ENDPOINT",
    "BRAID_DUCKDB",
    "BRAID_LIBJQ",
];

/// The text of every setting that was given, with its source.
#[derive(Clone, Debug, Default)]
pub struct Texts {
    given: BTreeMap<&'static str, (String, Source)>,
    /// Input that could not be assigned to a setting.
    pub errors: Vec<ConfigError>,
}

impl Texts {
    /// Starts with the defaults. Later sources override earlier ones.
    pub fn defaults() -> Texts {
        let mut texts = Texts::default();
        for setting in SETTINGS {
            if let DefaultValue::Text(text) = setting.default {
                texts.given.insert(setting.name, (text.to_string(), Source::Default));
            }
        }
        texts
    }

    /// The text of one setting.
    pub fn get(&self, name: &str) -> Option<&(String, Source)> {
        self.given.get(name)
    }

    fn set(&mut self, name: &str, text: String, source: Source) {
        match find(name) {
            Some(setting) => {
                self.given.insert(setting.name, (text, source));
            }
            None => self.errors.push(ConfigError::Unknown { name: name.to_string(), source }),
        }
    }

    /// Adds the content of the file at `path`.
    pub fn file(&mut self, path: &Path, content: &str) {
        let table: BTreeMap<String, Spanned<toml::Value>> = match braid_program::settings::from_toml(content) {
            Ok(table) => table,
            Err(why) => {
                self.errors.push(ConfigError::NotToml { path: path.to_path_buf(), why });
                return;
            }
        };
        for (name, value) in table {
            let line = 1 + content[..value.span().start].matches('\n').count();
            self.set(&name, text_of(value.get_ref()), Source::File { path: path.to_path_buf(), line });
        }
    }

    /// Adds environment variables. Skips those that are not node settings; an empty variable counts as not set.
    pub fn env(&mut self, variables: impl IntoIterator<Item = (String, String)>) {
        for (variable, text) in variables {
            if let Some(name) = setting_of_variable(&variable)
                && !text.is_empty()
            {
                self.set(&name, text, Source::Env(variable));
            }
        }
    }

    /// Adds flags from the command line: pairs of setting name and text.
    pub fn flags<'a>(&mut self, flags: impl IntoIterator<Item = (&'a str, String)>) {
        for (name, text) in flags {
            self.set(name, text, Source::Flag(format!("--{}", name.replace('_', "-"))));
        }
    }
}

/// The setting that an environment variable names, which may not exist. `None` if the variable is not meant for a node.
pub fn setting_of_variable(variable: &str) -> Option<String> {
    let name = variable.strip_prefix(PREFIX)?;
    let is_for_others = OTHERS.contains(&variable) || is_service_link(variable);
    (!is_for_others).then(|| name.to_lowercase())
}

/// Kubernetes sets `BRAID_PORT_7070_TCP_ADDR`, `BRAID_SERVICE_HOST` and similar variables in every pod if there is a
/// service named "braid".
fn is_service_link(variable: &str) -> bool {
    variable.ends_with("_PORT")
        || variable.contains("_PORT_")
        || variable.contains("_SERVICE_HOST")
        || variable.contains("_SERVICE_PORT")
}

/// Converts a TOML value to the text that its flag would have. A value of a type that no setting has keeps its TOML
/// form, so the setting's parser refuses it.
fn text_of(value: &toml::Value) -> String {
    match value {
        toml::Value::String(text) => text.clone(),
        toml::Value::Array(texts) if texts.iter().all(toml::Value::is_str) => {
            texts.iter().map(text_of).collect::<Vec<_>>().join(",")
        }
        toml::Value::Array(founders) => founders.iter().map(founder_text).collect::<Vec<_>>().join(";"),
        other => other.to_string(),
    }
}

fn founder_text(value: &toml::Value) -> String {
    match value {
        toml::Value::Table(parts) => {
            parts.iter().map(|(key, value)| format!("{key}={}", text_of(value))).collect::<Vec<_>>().join(",")
        }
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_sources_win() {
        let mut texts = Texts::defaults();
        let of = |texts: &Texts| texts.get("data_groups").unwrap().clone();
        assert_eq!(of(&texts), ("6".into(), Source::Default));
        texts.file(Path::new("b.toml"), "# how many\ndata_groups = 7");
        assert_eq!(of(&texts), ("7".into(), Source::File { path: "b.toml".into(), line: 2 }));
        texts.env([("BRAID_DATA_GROUPS".into(), "8".into()), ("PATH".into(), "/bin".into())]);
        assert_eq!(of(&texts), ("8".into(), Source::Env("BRAID_DATA_GROUPS".into())));
        texts.env([("BRAID_DATA_GROUPS".into(), String::new())]);
        assert_eq!(of(&texts).0, "8", "an empty variable is not set");
        texts.flags([("data_groups", "9".into())]);
        assert_eq!(of(&texts), ("9".into(), Source::Flag("--data-groups".into())));
        assert_eq!(texts.errors, []);
    }

    #[test]
    fn what_others_put_into_the_environment_is_left_alone() {
        let mut texts = Texts::defaults();
        let others = [
            "BRAID_PORT",
            "BRAID_PORT_7070_TCP_ADDR",
            "BRAID_SERVICE_HOST",
            "BRAID_PEER_SERVICE_PORT_X",
            "BRAID_CONFIG",
            "BRAID_CA",
        ];
        texts.env(others.map(|name| (name.to_string(), "x".to_string())));
        assert_eq!(texts.errors, []);
        texts.env([("BRAID_DATA_GROUP".into(), "8".into())]);
        assert_eq!(texts.errors.len(), 1);
    }

    #[test]
    fn the_clusters_tables_become_one_text() {
        let mut texts = Texts::defaults();
        texts.file(
            Path::new("b.toml"),
            "zone = 'a'\n[[cluster]]\nid = 1\nzone = 'a'\npeer = 'h:1'\nclient = 'h:2'\n[[cluster]]\nid = 2\n",
        );
        let expected = "client=h:2,id=1,peer=h:1,zone=a;id=2";
        assert_eq!(texts.get("cluster"), Some(&(expected.into(), Source::File { path: "b.toml".into(), line: 2 })));
        texts.file(Path::new("b.toml"), "kinesis_allowed_origins = ['https://a', 'https://b']");
        assert_eq!(texts.get("kinesis_allowed_origins").unwrap().0, "https://a,https://b");
    }
}
