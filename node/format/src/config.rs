//! Output formats of a configuration: JSON, YAML, `KEY=value` lines, Helm values, and a Kubernetes ConfigMap.
//!
//! The functions are pure, so every node writes equal bytes for equal configurations. A configuration is the JSON form
//! of an [`ActiveConfig`], of which only `site`, `namespace`, `configHash`, `values` and `apps` are
//! written. An edge writes JSON, YAML and lines as files.

mod env;
mod env_reading;

use driftless_core::resolve::path::{PathError, ValuePath};
use driftless_core::schema::names::{check_dns_label, check_name};
use driftless_model::decode;
use driftless_model::meta::ObjectMeta;
use driftless_model::v1::active::ActiveConfig;
use serde_json::{Value, json};

use crate::yaml::{Dialect, YamlStrictness, is_printable, parse_as, to_yaml};

pub use env_reading::read_env_back;

#[doc(hidden)]
pub use crate::compat::config::*;

/// Maximum size of a ConfigMap's content, in bytes, as Kubernetes sets it.
pub const CONFIG_MAP_BYTES_MAX: usize = 1 << 20;
/// Maximum length of a ConfigMap's key, in bytes.
const KEY_BYTES_MAX: usize = 253;
/// Default key of a ConfigMap.
const KEY: &str = "config.yaml";

/// An output format of a configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ConfigFormat {
    /// The values alone, as a chart's values.yaml
    Helm,
    /// A Kubernetes ConfigMap
    #[value(name = "configmap")]
    ConfigMap,
    /// YAML, as an edge's config.yaml
    Yaml,
    /// JSON, as an edge's config.json
    Json,
    /// KEY=value lines, as an edge's config.env
    Env,
}

/// Options for rendering a configuration: the subtree to output, and ConfigMap metadata.
#[derive(Debug, Clone, Default)]
pub struct ConfigOutputOptions {
    /// Path of the subtree of `values` to output in place of all values. If set, `apps` is omitted.
    pub path: Option<String>,
    /// Name of the ConfigMap; `<site>-config` by default.
    pub name: Option<String>,
    /// Namespace of the ConfigMap in its cluster. By default, the client that applies it decides.
    pub namespace: Option<String>,
    /// Key of the ConfigMap; `config.yaml` by default. Its file extension sets the format of the content.
    pub key: Option<String>,
}

/// Error from rendering a configuration.
#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    /// The path is syntactically invalid.
    #[error("path: {0}")]
    Path(#[from] PathError),
    /// The configuration has no value at the path.
    #[error("path: the site has no value at {0}")]
    Unset(String),
    /// The selected value is not a map, as Helm values must be.
    #[error("path: the value at {0} is not a map, but a chart's values must be one")]
    NoMap(String),
    /// A name, namespace or key is not valid in Kubernetes.
    #[error("{field}: {why}")]
    Name {
        /// Field with the name.
        field: &'static str,
        /// Description of the problem.
        why: String,
    },
    /// The content exceeds the size limit of a ConfigMap.
    #[error("the configuration is {0} bytes long; a ConfigMap holds at most {CONFIG_MAP_BYTES_MAX}")]
    TooLarge(usize),
}

/// Renders a configuration in the given format.
pub fn write(
    config: &Value,
    format: ConfigFormat,
    shape: &ConfigOutputOptions,
) -> Result<String, FormatError> {
    let shown = match &shape.path {
        None => plain(config),
        Some(path) => select_subtree(config, path)?,
    };
    Ok(match format {
        ConfigFormat::Helm => helm(&shown, shape.path.as_deref())?,
        ConfigFormat::ConfigMap => config_map(&shown, shape)?,
        ConfigFormat::Yaml => to_yaml(&shown),
        ConfigFormat::Json => to_json(&shown),
        ConfigFormat::Env => env::to_env(&shown),
    })
}

/// Returns only the fields of a configuration that are rendered: `site`, `namespace`, `configHash`, `values` and
/// `apps`.
pub fn plain(config: &Value) -> Value {
    json!({
        "site": config["site"],
        "namespace": config["namespace"],
        "configHash": config["configHash"].as_str().unwrap_or_default(),
        "values": config["values"],
        "apps": config["apps"],
    })
}

/// Writes a configuration as JSON.
pub fn to_json(plain: &Value) -> String {
    format!("{plain:#}\n")
}

/// Writes a configuration as `KEY=value` lines.
pub fn to_env(plain: &Value) -> String {
    env::to_env(plain)
}

/// Parses a rendered, possibly hand-edited JSON or YAML configuration file. Returns `None` unless it is a single
/// document that is a map.
pub fn read_back(bytes: &[u8]) -> Option<Value> {
    let read = [Dialect::Printed, Dialect::Of(YamlStrictness::Lenient)].into_iter().find_map(|dialect| {
        let mut documents = parse_as("", bytes, dialect).ok()?;
        documents.pop().map(|document| document.value).filter(|_| documents.is_empty())
    });
    read.filter(Value::is_object)
}

/// Returns the configuration with `values` replaced by the subtree at `path`, and without `apps`.
fn select_subtree(config: &Value, path: &str) -> Result<Value, FormatError> {
    let keys = ValuePath::parse(path)?;
    let found = keys.keys().iter().try_fold(&config["values"], |value, key| value.get(key));
    let found = found.ok_or_else(|| FormatError::Unset(path.to_owned()))?;
    let mut shown = plain(config);
    shown["values"] = found.clone();
    if let Some(fields) = shown.as_object_mut() {
        fields.remove("apps");
        fields.insert("path".to_owned(), json!(path));
    }
    Ok(shown)
}

/// Renders Helm values. Nulls are kept: in Helm they remove the chart's default, which is their intended meaning.
fn helm(shown: &Value, path: Option<&str>) -> Result<String, FormatError> {
    let ActiveConfig { site, namespace, config_hash, values, apps, .. } = decode(shown);
    if !values.is_object() {
        return Err(FormatError::NoMap(path.unwrap_or("values").to_owned()));
    }
    let mut out = comment(&format!("site {site}, namespace {namespace}, configuration {config_hash}"));
    for (name, app) in apps {
        let version = Some(app.version).filter(|version| !version.is_empty());
        let details = [version, app.channel.map(|channel| format!("channel {channel}")), app.digest];
        let details: Vec<String> = details.into_iter().flatten().collect();
        out.push_str(&comment(&format!("app {name}: {}", details.join(", "))));
    }
    out.push_str(&to_yaml(&values));
    Ok(out)
}

/// Formats a single-line YAML comment. Line breaks are escaped, because the text after them would be parsed as values.
fn comment(text: &str) -> String {
    let escaped =
        text.chars().map(|c| if is_printable(c) { c.to_string() } else { c.escape_default().to_string() });
    format!("# {}\n", escaped.collect::<String>())
}

fn config_map(shown: &Value, shape: &ConfigOutputOptions) -> Result<String, FormatError> {
    let ActiveConfig { site, namespace: fleet_namespace, config_hash, .. } = decode(shown);
    let name = shape.name.clone().unwrap_or_else(|| format!("{site}-config"));
    check_name(&name).map_err(|why| FormatError::Name { field: "name", why })?;
    if let Some(namespace) = &shape.namespace {
        check_dns_label(namespace).map_err(|why| FormatError::Name { field: "namespace", why })?;
    }
    let metadata = ObjectMeta {
        name,
        namespace: shape.namespace.clone().unwrap_or_default(),
        labels: [("app.kubernetes.io/managed-by".to_owned(), "driftless".to_owned())].into(),
        annotations: [
            ("driftless.dev/site".to_owned(), format!("{fleet_namespace}/{site}")),
            ("driftless.dev/config-hash".to_owned(), config_hash),
        ]
        .into(),
        ..ObjectMeta::default()
    };
    let key = shape.key.as_deref().unwrap_or(KEY);
    check_key(key)?;
    let content = match key.rsplit_once('.').map(|(_, ending)| ending) {
        Some("json") => to_json(shown),
        Some("env") => env::to_env(shown),
        _ => to_yaml(shown),
    };
    if content.len() > CONFIG_MAP_BYTES_MAX {
        return Err(FormatError::TooLarge(content.len()));
    }
    Ok(to_yaml(&json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": metadata,
        "data": {key: content},
    })))
}

fn check_key(key: &str) -> Result<(), FormatError> {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    let is_key = !matches!(key, "" | "." | "..") && !key.starts_with("..") && key.chars().all(plain);
    if is_key && key.len() <= KEY_BYTES_MAX {
        Ok(())
    } else {
        Err(FormatError::Name {
            field: "key",
            why: format!(
                "{key:?} is not a valid ConfigMap key: letters, digits, '-', '_' and '.', at most 253"
            ),
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::yaml::parse;

    fn config() -> Value {
        json!({
            "site": "store-17", "namespace": "acme", "configHash": "ab12", "profiles": [{"name": "not written"}],
            "values": {"pos": {"replicas": 3, "answer": "no", "note": "it's\ntwo lines"}, "none": null},
            "apps": {"pos": {"version": "2.3.1", "digest": "sha256:aa", "channel": "stable"}},
        })
    }

    fn written(format: ConfigFormat, shape: &ConfigOutputOptions) -> String {
        let text = write(&config(), format, shape).unwrap();
        assert_eq!(write(&config(), format, shape).unwrap(), text);
        text
    }

    fn read(yaml: &str) -> Value {
        parse("written", yaml.as_bytes()).unwrap().remove(0).value
    }

    #[test]
    fn every_format_carries_the_same_values() {
        let none = ConfigOutputOptions::default();
        let json: Value = serde_json::from_str(&written(ConfigFormat::Json, &none)).unwrap();
        assert_eq!(json["values"], config()["values"]);
        assert!(json.get("profiles").is_none());
        assert_eq!(read(&written(ConfigFormat::Yaml, &none)), json);
        let helm = written(ConfigFormat::Helm, &none);
        assert_eq!(read(&helm), config()["values"]);
        assert!(helm.starts_with("# site store-17, namespace acme, configuration ab12\n"), "{helm}");
        assert!(helm.contains("# app pos: 2.3.1, channel stable, sha256:aa\n"), "{helm}");
        let env = written(ConfigFormat::Env, &none);
        assert!(env.contains("CONFIG_POS_REPLICAS=3\n") && env.contains("APP_POS_VERSION=2.3.1\n"), "{env}");
        let map = read(&written(ConfigFormat::ConfigMap, &none));
        assert_eq!(
            (&map["kind"], &map["metadata"]["name"]),
            (&json!("ConfigMap"), &json!("store-17-config"))
        );
        assert_eq!(map["metadata"]["annotations"]["driftless.dev/config-hash"], "ab12");
        assert!(map["metadata"].get("namespace").is_none());
        assert_eq!(read(map["data"]["config.yaml"].as_str().unwrap()), json);
    }

    #[test]
    fn line_breaks_in_app_metadata_cannot_inject_values() {
        for end in ['\n', '\r', '\u{85}', '\u{2028}', '\u{2029}'] {
            let mut config = config();
            config["apps"]["pos"] =
                json!({"version": format!("1{end}admin: true"), "channel": format!("a{end}b: 1")});
            let helm = write(&config, ConfigFormat::Helm, &ConfigOutputOptions::default()).unwrap();
            assert_eq!(read(&helm), config["values"]);
            assert!(end == '\n' || !helm.contains(end), "{helm:?}");
        }
    }

    #[test]
    fn subtree_can_be_rendered_alone() {
        let part = |path: &str| ConfigOutputOptions {
            path: Some(path.to_owned()),
            ..ConfigOutputOptions::default()
        };
        assert_eq!(read(&written(ConfigFormat::Helm, &part("pos"))), config()["values"]["pos"]);
        assert!(written(ConfigFormat::Env, &part("pos")).contains("CONFIG_REPLICAS=3\n"));
        assert!(!written(ConfigFormat::Env, &part("pos")).contains("APP_POS"));
        for (path, says) in [("pos.replicas", "not a map"), ("pos.absent", "no value"), ("a..b", "empty key")]
        {
            let error = write(&config(), ConfigFormat::Helm, &part(path)).unwrap_err().to_string();
            assert!(error.contains(says), "{error}");
        }
    }

    #[test]
    fn a_config_map_has_the_given_name_if_kubernetes_allows_it() {
        let shape = |name: &str, namespace: &str, key: &str| ConfigOutputOptions {
            name: Some(name.to_owned()),
            namespace: Some(namespace.to_owned()),
            key: Some(key.to_owned()),
            path: None,
        };
        let map = read(&written(ConfigFormat::ConfigMap, &shape("till", "shop", "till.json")));
        assert_eq!(
            (&map["metadata"]["name"], &map["metadata"]["namespace"]),
            (&json!("till"), &json!("shop"))
        );
        let content: Value = serde_json::from_str(map["data"]["till.json"].as_str().unwrap()).unwrap();
        assert_eq!(content["values"], config()["values"]);
        let map = read(&written(ConfigFormat::ConfigMap, &shape("till", "shop", "till.env")));
        assert!(map["data"]["till.env"].as_str().unwrap().contains("CONFIG_POS_REPLICAS=3\n"));
        for (wrong, field) in [
            (shape("Till", "shop", "k"), "name"),
            (shape("till", "a b", "k"), "namespace"),
            (shape("till", "shop", "../k"), "key"),
        ] {
            let error = write(&config(), ConfigFormat::ConfigMap, &wrong).unwrap_err().to_string();
            assert!(error.starts_with(field), "{error}");
        }
        let mut large = config();
        large["values"]["text"] = json!("x".repeat(CONFIG_MAP_BYTES_MAX));
        let error = write(&large, ConfigFormat::ConfigMap, &ConfigOutputOptions::default()).unwrap_err();
        assert!(matches!(error, FormatError::TooLarge(_)), "{error}");
    }
}
