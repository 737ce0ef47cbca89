//! Kubernetes objects in profiles and overrides.

use super::*;
use crate::schema::validate;

const TILL: &str = "apps/Deployment/pos/till";
const POLICY: &str = "networking.k8s.io/NetworkPolicy/pos/deny";

fn fleet(objects: Value, more: Value) -> ResolutionFixture {
    ResolutionFixture::new().profile("base", 1, json!({}), with(json!({"objects": objects}), more))
}

#[track_caller]
fn objects(fleet: &ResolutionFixture) -> Value {
    let (resolution, cluster) = resolve_with_cluster(&fleet.inputs());
    assert_eq!(resolution.failed, None);
    Value::Object(cluster.objects)
}

#[test]
fn containers_merge_by_name_and_ports_by_number_and_protocol() {
    let pod = |container: Value| json!({TILL: {"containers": [container]}});
    let base =
        json!({"name": "till", "image": "a", "args": ["x"], "ports": [{"containerPort": 53, "name": "tcp"}]});
    let ports = json!([{"containerPort": 53, "protocol": "UDP"}, {"containerPort": 53, "protocol": "TCP", "hostPort": 53}]);
    let change =
        json!({"name": "till", "args": ["y"], "ports": ports, "env": [{"name": "A", "$delete": true}]});
    let fleet = fleet(pod(base), json!({})).with_override(
        "store-17.till",
        json!({}),
        json!({"objects": pod(change)}),
    );
    let ports = json!([{"containerPort": 53, "name": "tcp", "protocol": "TCP", "hostPort": 53}, {"containerPort": 53, "protocol": "UDP"}]);
    let merged = json!({"name": "till", "image": "a", "args": ["y"], "ports": ports, "env": []});
    assert_eq!(objects(&fleet)[TILL], json!({"containers": [merged], "$delete": ["containers.till.env.A"]}));
    for (field, source, pointer) in
        [("image", "base", "/image"), ("ports.53/TCP.hostPort", "store-17.till", "/ports/1/hostPort")]
    {
        let why = explain(&fleet.inputs(), &format!("{TILL}.containers.till.{field}")).unwrap();
        assert_eq!(why.source.name, source);
        assert_eq!(
            why.source.pointer,
            format!("/spec/objects/apps~1Deployment~1pos~1till/containers/0{pointer}")
        );
        assert_eq!(why.value, Some(why.source.value));
    }
}

#[test]
fn variables_are_replaced_in_patches_of_profiles_except_in_the_data_of_config_maps() {
    let script = json!({"metadata": {"labels": {"tills": "n${tills}"}}, "data": {"run": "cd ${HOME} $${x}"}});
    let variables = json!({"variables": [{"name": "tills", "type": "integer", "default": 2}]});
    let fleet = fleet(json!({TILL: {"replicas": "${tills}"}, "ConfigMap/pos/run": script}), variables);
    let fleet =
        fleet.with_override("store-17.note", json!({}), json!({"objects": {TILL: {"note": "${tills}"}}}));
    let script = json!({"metadata": {"labels": {"tills": "n2"}}, "data": {"run": "cd ${HOME} $${x}"}});
    assert_eq!(
        objects(&fleet),
        json!({TILL: {"replicas": 2, "note": "${tills}"}, "ConfigMap/pos/run": script})
    );
}

#[test]
fn an_override_changes_no_closed_kind_and_no_enforced_field() {
    let more = json!({"closed": ["networking.k8s.io/NetworkPolicy/pos"], "enforced": [format!("{TILL}.image")],
        "variables": [{"name": "net", "type": "string", "default": "10.0.0.0/8"}]});
    let base = fleet(json!({POLICY: {"cidr": "${net}"}, TILL: {"image": "a"}}), more);
    let (added, elsewhere) =
        ("networking.k8s.io/NetworkPolicy/pos/allow", "networking.k8s.io/NetworkPolicy/lab/allow");
    let writes =
        json!({POLICY: {"$delete": true}, added: {}, elsewhere: {}, TILL: {"image": "b", "replicas": 2}});
    let fleet = base.clone().with_override(
        "store-17.open",
        json!({}),
        json!({"objects": writes, "vars": {"net": "0.0.0.0/0"}}),
    );
    assert_eq!(
        objects(&fleet),
        json!({POLICY: {"cidr": "10.0.0.0/8"}, TILL: {"image": "a", "replicas": 2}, elsewhere: {}})
    );
    let refused = violations(&base.inputs(), "store-17.open", &fleet.overrides[0].1);
    let fields: Vec<String> = refused.into_iter().map(|violation| violation.field).collect();
    let quoted = |key| format!("spec.objects[{key:?}]");
    assert_eq!(
        fields,
        ["spec.vars.net".into(), format!("spec.objects.{TILL}.image"), quoted(added), quoted(POLICY)]
    );
}

#[test]
fn only_objects_change_the_hash_and_an_impact_also_shows_the_namespace_of_an_app() {
    let mut before =
        fleet(json!({}), json!({"apps": [{"app": "till", "version": "1"}], "closed": ["Secret"]}));
    before.apps.push(("till".into(), json!({})));
    before.releases.push(("till.1".into(), json!({"app": "till", "version": "1", "digest": "d"})));
    let released = r#"{"apps":{"till":{"digest":"d","version":"1"}},"values":{}}"#;
    let mut after = before.clone();
    after.apps[0].1 = json!({"namespace": "pos"});
    assert_eq!(after.resolve().config_hash, blake3::hash(released.as_bytes()).to_hex().as_str());
    after.profiles[0].1["objects"] = json!({TILL: {"containers": [{"name": "till", "image": "b"}]}});
    assert_ne!(after.resolve().config_hash, before.resolve().config_hash);
    let paths: Vec<String> =
        impact(&before.inputs(), &after.inputs()).paths.into_iter().map(|change| change.path).collect();
    assert_eq!(
        paths,
        [
            format!("{TILL}.containers.till.image"),
            format!("{TILL}.containers.till.name"),
            "app till.namespace".into()
        ]
    );
}

#[test]
fn the_check_refuses_secret_data_and_keys_that_name_no_object() {
    let check = |key: &str, object: Value| {
        let spec = json!({"priority": 1, "selector": {"matchAll": true}, "objects": {key: object}});
        validate("Profile", &json!({"spec": spec}))
            .err()
            .map(|errors| errors[0].to_string())
            .unwrap_or_default()
    };
    for (key, object, words) in [
        ("Secret/pos/db", json!({"data": {"a": "YQ=="}}), "every edge would keep it"),
        (
            "Secret/pos/db",
            json!({"$replace": {"stringData": {"$replace": {"a": "a"}}}}),
            "every edge would keep it",
        ),
        ("Secret/pos/db", json!({"dataFrom": {"a": "plain"}}), "expected {file: NAME}"),
        (
            "ConfigMap/pos/db",
            json!({"kind": "Secret", "data": {"a": "YQ=="}}),
            "the key specifies \"ConfigMap\"",
        ),
        ("v1/Secret/pos/db", json!({}), "begin with Secret"),
        ("apps/v1/Deployment/pos/till", json!({}), "not be preceded by a version"),
        ("deployment/pos/till", json!({}), "capital letter"),
        (TILL, json!({"apiVersion": "v1"}), "the key specifies \"apps\""),
        (TILL, json!(2), "expected a map"),
    ] {
        assert!(check(key, object.clone()).contains(words), "{key} {object}: {}", check(key, object.clone()));
    }
    let secret = json!({"data": {"a": {"$delete": true}}, "dataFrom": {"b": {"file": "b"}, "c": {"secret": "site/keys", "key": "k"}}});
    assert_eq!(check("Secret/pos/db", secret), "");
    assert_eq!(check("rbac.authorization.k8s.io/ClusterRole/system:till", json!({"$delete": true})), "");
    assert_eq!(fleet(json!({"nonsense": {}}), json!({})).failure().0, "InvalidObjects");
}
