//! Scraping a node over HTTPS, and parsing the output into metric families and samples.

use driftless_identity::{ClientPem, read_kubeconfig};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;

/// Scrapes a node as its administrator.
pub(super) async fn scrape(daemon: &Daemon, data_dir: &Path, accept: &str) -> String {
    let kubeconfig = read_kubeconfig(&data_dir.join("admin.kubeconfig"), None).unwrap();
    let certificates = kubeconfig.client_cert_pem.unwrap();
    let key = kubeconfig.client_key_pem.unwrap();
    let root = daemon.runtime().identity().root_pem();
    let tls = https_client_config(&root, Some(ClientPem { certificates: &certificates, key: &key })).unwrap();
    let stream = tokio::net::TcpStream::connect(daemon.runtime().api_address()).await.unwrap();
    let name = rustls_pki_types::ServerName::try_from("localhost").unwrap();
    let connector = tokio_rustls::TlsConnector::from(std::sync::Arc::new(tls));
    let mut stream = connector.connect(name, stream).await.unwrap();
    let request =
        format!("GET /metrics HTTP/1.1\r\nHost: localhost\r\nAccept: {accept}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    assert!(head.starts_with("HTTP/1.1 200"), "{answer}");
    body.to_owned()
}

/// A sample: its labels and its value.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Sample {
    labels: BTreeMap<String, String>,
    value: f64,
}

impl Sample {
    pub(super) fn get(&self, label: &str) -> Option<&str> {
        self.labels.get(label).map(String::as_str)
    }
}

/// A family: its help, and its samples by name.
#[derive(Debug, Clone, Default)]
pub(super) struct Family {
    pub(super) help: String,
    pub(super) kind: String,
    samples: BTreeMap<String, Vec<Sample>>,
}

impl Family {
    pub(super) fn labels(&self) -> impl Iterator<Item = &str> {
        let samples = self.samples.values().flatten();
        samples.flat_map(|sample| sample.labels.keys()).map(String::as_str)
    }
}

/// The families of a scrape by name.
#[derive(Debug, Clone)]
pub(super) struct Families(pub(super) BTreeMap<String, Family>);

impl Families {
    /// Parses a text. Panics if a family has no help or type, has one twice, or has a label set twice.
    pub(super) fn parse(text: &str) -> Self {
        let mut families: BTreeMap<String, Family> = BTreeMap::new();
        let mut current = String::new();
        for line in text.lines().filter(|line| *line != "# EOF") {
            if let Some((name, help)) = line.strip_prefix("# HELP ").and_then(|rest| rest.split_once(' ')) {
                let family = Family { help: help.to_owned(), ..Family::default() };
                assert!(families.insert(name.to_owned(), family).is_none(), "{name} stands twice");
                current = name.to_owned();
            } else if let Some((name, kind)) =
                line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' '))
            {
                assert!(name == current && families[name].kind.is_empty(), "{line}");
                families.get_mut(name).unwrap().kind = kind.to_owned();
            } else {
                let (name, sample) = Self::sample(line);
                assert!(name.starts_with(&current), "{line} is not of {current}");
                let samples = families.get_mut(&current).unwrap().samples.entry(name).or_default();
                assert!(samples.iter().all(|other| other.labels != sample.labels), "{line} stands twice");
                samples.push(sample);
            }
        }
        assert!(families.values().all(|family| !family.help.is_empty() && !family.kind.is_empty()));
        Self(families)
    }

    fn sample(line: &str) -> (String, Sample) {
        let (series, value) = line.rsplit_once(' ').unwrap();
        let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
        let labels = labels.strip_suffix('}').unwrap().split("\",").filter(|label| !label.is_empty());
        let label = |label: &str| {
            let (name, value) = label.split_once("=\"").unwrap();
            (name.to_owned(), value.trim_end_matches('"').to_owned())
        };
        (name.to_owned(), Sample { labels: labels.map(label).collect(), value: value.parse().unwrap() })
    }

    /// Adds the families and samples of another node.
    pub(super) fn and(mut self, other: &Self) -> Self {
        for (name, family) in &other.0 {
            let known = self
                .0
                .entry(name.clone())
                .or_insert_with(|| Family { samples: BTreeMap::new(), ..family.clone() });
            for (name, samples) in &family.samples {
                known.samples.entry(name.clone()).or_default().extend(samples.iter().cloned());
            }
        }
        self
    }

    /// Returns the samples of one name, such as that of a bucket.
    pub(super) fn samples(&self, name: &str) -> Vec<Sample> {
        self.0.values().filter_map(|family| family.samples.get(name)).flatten().cloned().collect()
    }

    pub(super) fn family_of(&self, name: &str) -> &Family {
        self.0.values().find(|family| family.samples.contains_key(name)).unwrap()
    }

    /// Returns the value of the only sample with these labels.
    pub(super) fn value(&self, name: &str, labels: &[(&str, &str)]) -> f64 {
        let samples = self.samples(name);
        let has = |sample: &&Sample| labels.iter().all(|(label, value)| sample.get(label) == Some(value));
        let mut found = samples.iter().filter(has);
        let value = found.next().unwrap_or_else(|| panic!("there is no {name} with {labels:?}")).value;
        assert!(found.next().is_none(), "{name} with {labels:?} is one sample");
        value
    }
}
