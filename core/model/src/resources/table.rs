//! The `Table` of `meta.k8s.io/v1`, in which a server formats resources for `get`.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::UnknownFields;
use crate::meta::ListMeta;

/// Resources as rows of cells.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[serde(bound(deserialize = "Metadata: Deserialize<'de> + Default"))]
pub struct ResourceTable<Metadata = ListMeta> {
    /// Always `meta.k8s.io/v1`.
    pub api_version: String,
    /// Always `Table`.
    pub kind: String,
    /// The metadata of the list, or the version of a watch event.
    pub metadata: Metadata,
    /// The columns. Kubernetes omits them from all watch events but the first.
    pub column_definitions: Vec<TableColumnDefinition>,
    /// One row for each resource.
    pub rows: Vec<ResourceTableRow>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

impl<Metadata> ResourceTable<Metadata> {
    /// The name of the kind.
    pub const KIND: &'static str = "Table";

    /// Creates a table.
    pub fn new(metadata: Metadata, columns: Vec<TableColumnDefinition>, rows: Vec<ResourceTableRow>) -> Self {
        Self {
            api_version: META_API_VERSION.to_owned(),
            kind: Self::KIND.to_owned(),
            metadata,
            column_definitions: columns,
            rows,
            unknown: UnknownFields::new(),
        }
    }
}

/// The heading and the type of a column.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TableColumnDefinition {
    /// The heading, which clients print in upper case.
    pub name: String,
    /// The OpenAPI type of the cells, such as `string` or `integer`.
    pub r#type: String,
    /// `name` for the column with the resource's name, and otherwise empty.
    pub format: String,
    /// An explanation for users.
    pub description: String,
    /// 0 if the column is always shown, and higher if only `-o wide` shows it.
    pub priority: i64,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

impl TableColumnDefinition {
    /// Defines a column without a description. The one named `Name` gets the format `name`.
    pub fn new(name: &str, r#type: &str, priority: u8) -> Self {
        Self {
            name: name.to_owned(),
            r#type: r#type.to_owned(),
            format: if name == "Name" { "name" } else { "" }.to_owned(),
            priority: priority.into(),
            ..Self::default()
        }
    }
}

/// One resource in a table.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ResourceTableRow {
    /// One value for each column; null for a blank.
    pub cells: Vec<Value>,
    /// The resource, only its metadata, or null, as the parameter `includeObject` requested.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub object: Value,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The object of a row that carries only the metadata of its resource.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PartialObjectMetadata {
    /// Always `meta.k8s.io/v1`.
    pub api_version: String,
    /// Always `PartialObjectMetadata`.
    pub kind: String,
    /// The resource's metadata, passed on unchanged.
    pub metadata: Value,
}

impl PartialObjectMetadata {
    /// Copies the metadata of a resource of any kind.
    pub fn of(resource: &Value) -> Self {
        Self {
            api_version: META_API_VERSION.to_owned(),
            kind: "PartialObjectMetadata".to_owned(),
            ..crate::decode(resource)
        }
    }
}

/// The API group and version of tables and of `PartialObjectMetadata`.
const META_API_VERSION: &str = "meta.k8s.io/v1";
