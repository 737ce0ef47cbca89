//! Editing of single fields in an override's patch for a Kubernetes object. Paths address containers, volumes, env and
//! ports by their merge key, as `why` does, while the patch stores them as lists.

use driftless_core::schema::objects::{element_of, is_keyed};
use serde_json::{Value, json};

/// Sets the field at `path` below `target`, creating maps and list elements as needed. `above` is the path from the
/// root to `target`.
pub(super) fn set(target: &mut Value, above: &[String], path: &[String], value: Value) -> Result<(), String> {
    let Some((key, rest)) = path.split_first() else {
        match (target, value) {
            // A list element keeps its merge key fields.
            (Value::Object(element), Value::Object(fields)) if is_element(above) => element.extend(fields),
            (_, value) if is_element(above) => {
                return Err(format!("{value} is not a map, but a list element must be one"));
            }
            (target, value) => *target = value,
        }
        return Ok(());
    };
    let list = above.last().map_or("", String::as_str);
    let is_list = !is_element(above) && is_keyed(list, &[]);
    if target.is_null() {
        *target = if is_list { json!([]) } else { json!({}) };
    }
    let below = match target {
        Value::Object(map) => map.entry(key).or_insert(Value::Null),
        Value::Array(elements) if is_list => {
            let named = named(above, key)?;
            let found =
                elements.iter().position(|element| element_of(list, element) == element_of(list, &named));
            let at = found.unwrap_or(elements.len());
            elements.extend(found.is_none().then_some(named));
            &mut elements[at]
        }
        other => {
            return Err(format!("the override has {other} at {list:?}, so nothing can be set below it"));
        }
    };
    set(below, &[above, &path[..1]].concat(), rest, value)
}

/// Removes the field at `path`, and any parents that become empty.
pub(super) fn remove(target: &mut Value, list: &str, path: &[String]) {
    let Some((key, rest)) = path.split_first() else { return };
    let is_empty = |value: &Value| *value == json!({}) || *value == json!([]);
    match target {
        Value::Object(map) => map.retain(|name, below| {
            name != key || {
                remove(below, key, rest);
                !rest.is_empty() && !is_empty(below)
            }
        }),
        Value::Array(elements) => elements.retain_mut(|element| {
            element_of(list, element).is_none_or(|(_, name)| name != *key) || {
                remove(element, "", rest);
                let names = ["name", "port", "containerPort", "protocol"];
                let has_more =
                    element.as_object().is_some_and(|map| map.keys().any(|field| !names.contains(&&**field)));
                !rest.is_empty() && has_more
            }
        }),
        _ => {}
    }
}

fn is_element(path: &[String]) -> bool {
    path.iter().fold((false, false), |(is_list, _), key| (!is_list && is_keyed(key, &[]), is_list)).1
}

/// Returns a new list element that contains only its merge key: a name, or a port and protocol.
fn named(list: &[String], name: &str) -> Result<Value, String> {
    if list.last().is_none_or(|list| list != "ports") {
        return Ok(json!({"name": name}));
    }
    let (number, protocol) = name.split_once('/').unwrap_or((name, "TCP"));
    let number: u16 = number.parse().map_err(|_| format!("{name:?} is not a port such as 53/UDP"))?;
    let field = if is_element(&list[..list.len() - 1]) { "containerPort" } else { "port" };
    Ok(json!({field: number, "protocol": protocol}))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn list_elements_are_created_and_removed_along_a_path() {
        let path = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let changes = [
            ("containers till image", json!("till:2")),
            ("containers till ports 53/UDP hostPort", json!(53)),
            ("containers env env DEBUG", json!({"$delete": true})),
        ];
        let mut patch = Value::Null;
        changes.iter().for_each(|(at, value)| set(&mut patch, &[], &path(at), value.clone()).unwrap());
        let ports = json!([{"containerPort": 53, "protocol": "UDP", "hostPort": 53}]);
        let till = json!({"name": "till", "image": "till:2", "ports": ports});
        assert_eq!(
            patch,
            json!({"containers": [till, {"name": "env", "env": [{"name": "DEBUG", "$delete": true}]}]})
        );
        changes.iter().for_each(|(at, _)| remove(&mut patch, "", &path(at)));
        assert_eq!(patch, json!({}));
    }
}
