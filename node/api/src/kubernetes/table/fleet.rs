//! The columns of namespaces and their quotas, and of the kinds that enrol and describe the fleet's nodes.

use driftless_fleet::hubs::capabilities::NodeVersion;
use driftless_model::resources::content_quota::ContentQuotaSpec;
use driftless_model::resources::hub::HubSpec;
use driftless_model::resources::member::EnrolledKeySpec;
use driftless_model::resources::view::ResourceView;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::{Column, TableCells, abbreviated, age_column, name_column, site_column, text};

#[derive(Default, Deserialize)]
#[serde(default)]
struct NamespaceStatusView {
    phase: Option<String>,
}

pub(super) fn namespace_cells(resources: &[Value], now_ms: u64) -> TableCells {
    let columns = [
        name_column(),
        text::<ResourceView<IgnoredAny, NamespaceStatusView>>("Status", |namespace, _| {
            json!(namespace.status.phase)
        }),
    ];
    TableCells::decoding(&columns, resources, now_ms)
}

pub(super) fn content_quota_cells(resources: &[Value], now_ms: u64) -> TableCells {
    let limit = text::<ResourceView<ContentQuotaSpec>>("Limit", |quota, _| json!(quota.spec.limit));
    TableCells::decoding(&[name_column(), limit, age_column()], resources, now_ms)
}

pub(super) fn member_cells(resources: &[Value], now_ms: u64) -> TableCells {
    TableCells::decoding(&[name_column(), site_column(), key_column(), age_column()], resources, now_ms)
}

pub(super) fn revocation_cells(resources: &[Value], now_ms: u64) -> TableCells {
    TableCells::decoding(&[name_column(), key_column(), age_column()], resources, now_ms)
}

pub(super) fn hub_cells(resources: &[Value], now_ms: u64) -> TableCells {
    let columns = [
        name_column(),
        text::<ResourceView<HubSpec>>("Region", |hub, _| json!(hub.spec.region)),
        text::<ResourceView<HubSpec>>("Key", |hub, _| key_cell(&hub.spec.key)),
        age_column(),
    ];
    TableCells::decoding(&columns, resources, now_ms)
}

pub(super) fn hub_status_cells(resources: &[Value], now_ms: u64) -> TableCells {
    let version =
        text::<ResourceView<Value>>("Version", |hub, _| json!(NodeVersion::of_hub("", &hub.spec).version));
    TableCells::decoding(&[name_column(), age_column(), version], resources, now_ms)
}

fn key_column() -> Column<ResourceView<EnrolledKeySpec>> {
    text("Key", |resource, _| key_cell(&resource.spec.key))
}

fn key_cell(key: &str) -> Value {
    abbreviated(Some(key).filter(|key| !key.is_empty()))
}
