//! Caches Driftless resources as a controller would, with the kube-rs reflector.
//!
//! ```text
//! informers KUBECONFIG NAMESPACE PLURAL...
//! ```
//!
//! Each line on standard input requests the cache's contents. The reply is one line of JSON: `{"profiles reflector":
//! {"objects": {NAME: OBJECT}, "events": COUNT}}`

use std::io::{BufRead as _, Write as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::StreamExt as _;
use kube::api::{Api, DynamicObject};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::core::{ApiResource, GroupVersionKind};
use kube::runtime::{WatchStreamExt as _, reflector, watcher};
use kube::{Client, Config};
use serde_json::{Map, Value, json};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [kubeconfig, namespace, plurals @ ..] = &arguments[..] else {
        return Err("usage: informers KUBECONFIG NAMESPACE PLURAL...".into());
    };
    let config = Config::from_custom_kubeconfig(Kubeconfig::read_from(kubeconfig)?, &KubeConfigOptions::default()).await?;
    let client = Client::try_from(config)?;
    let mut held = vec![];
    for plural in plurals {
        // The kind can be empty: requests need only the plural, and the server sets the kind of each object.
        let resource = ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk("driftless.dev", "v1", ""), plural);
        let api = Api::<DynamicObject>::namespaced_with(client.clone(), namespace, &resource);
        let writer = reflector::store::Writer::new(resource);
        let (store, events) = (writer.as_reader(), Arc::new(AtomicU64::new(0)));
        let count = events.clone();
        let follow = reflector(writer, watcher(api, watcher::Config::default()).default_backoff());
        tokio::spawn(follow.for_each(move |event| {
            match event {
                Ok(watcher::Event::Apply(_) | watcher::Event::Delete(_)) => drop(count.fetch_add(1, Ordering::Relaxed)),
                Ok(_) => {}
                Err(error) => eprintln!("{error}"),
            }
            std::future::ready(())
        }));
        held.push((format!("{plural} reflector"), store, events));
    }
    tokio::task::spawn_blocking(move || {
        for _ in std::io::stdin().lock().lines() {
            let all = held.iter().map(|(name, store, events)| {
                let objects = store.state().into_iter().map(|object| {
                    (object.metadata.name.clone().unwrap_or_default(), serde_json::to_value(&*object).unwrap_or_default())
                });
                let objects: Map<String, Value> = objects.collect();
                (name.clone(), json!({"objects": objects, "events": events.load(Ordering::Relaxed)}))
            });
            let all: Map<String, Value> = all.collect();
            writeln!(std::io::stdout(), "{}", Value::Object(all))?;
        }
        Ok::<(), std::io::Error>(())
    })
    .await??;
    Ok(())
}
