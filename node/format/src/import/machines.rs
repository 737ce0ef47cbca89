//! Converts Kubernetes nodes, and tables of machines, to Machines.

mod node;

use std::collections::{BTreeMap, BTreeSet};

use driftless_core::name::Kind;
use driftless_model::{decode, encode};
use serde_json::{Map, Value, json};

use super::table::{CsvTable, has_column, whole_number};
use super::{ImportContext, ImportError};
use crate::yaml::{self, Dialect, ParsedDocument, Sink, YamlStrictness};
use node::{ImportedMachineSpec, KubeNode};

/// The columns of a table of machines, and what each becomes. A table needs the first three.
const COLUMNS: [(&str, &str); 5] = [
    ("sn", "name"),
    ("cpu_milli", "spec.capacity.cpu"),
    ("memory_mib", "spec.capacity.memory"),
    ("gpu", "spec.gpu"),
    ("model", "spec.model"),
];
const MACHINE_TABLE: &str = "table of machines";

pub(super) fn is_header(columns: &[String]) -> bool {
    COLUMNS.iter().take(3).all(|(wanted, _)| has_column(columns, wanted))
}

/// Reads Nodes from single documents, a NodeList or a List. An object without a kind counts as a Node.
pub(super) fn import_nodes(import: &mut ImportContext<'_>, text: String) -> Result<(), ImportError> {
    let mut nodes = KubernetesNodeSink::default();
    yaml::read(import.name, &text, Dialect::Of(YamlStrictness::Lenient), &mut nodes)?;
    drop(text);
    let mut seen = BTreeSet::new();
    for ImportedNode { at, kind, name, body } in nodes.whole {
        if !matches!(kind.as_str(), "Node" | "") {
            import.refuse(1, at, format!("only Nodes become Machines, found {kind:?}"));
        } else if let Some(name) = machine_name(import, &at, &name, &mut seen) {
            let body: Vec<(&str, Value)> =
                serde_json::from_str(&body).expect("the body was serialised as JSON");
            import.emit(Kind::Machine, &name, Map::new(), body);
        }
    }
    Ok(())
}

/// Collects the Kubernetes Nodes of an input. List items are buffered, because kubectl prints a list's `kind` after its
/// `items`.
#[derive(Default)]
struct KubernetesNodeSink {
    whole: Vec<ImportedNode>,
    items: Vec<ImportedNode>,
}

/// The fields of a Kubernetes Node that are needed to create a Machine.
struct ImportedNode {
    at: String,
    kind: String,
    name: String,
    /// The Machine's spec and status as JSON text, which takes a tenth of the memory of a parsed tree.
    body: String,
}

impl Sink for KubernetesNodeSink {
    fn depth(&self) -> usize {
        2
    }

    fn part(&mut self, keys: &[&str], value: Value) -> Option<Value> {
        if keys != ["items", ""] {
            return Some(value);
        }
        self.items.push(ImportedNode::of(String::new(), &value));
        None
    }

    fn document(&mut self, ParsedDocument { value, file, line }: ParsedDocument) {
        let at = format!("{file}:{line}");
        let Some(rest) = value["items"].as_array().or(value.as_array()) else {
            return self.whole.push(ImportedNode::of(at, &value));
        };
        self.items.extend(rest.iter().map(|item| ImportedNode::of(String::new(), item)));
        let kind = value["kind"].as_str().map_or("", |kind| kind.trim_end_matches("List"));
        for (index, item) in self.items.drain(..).enumerate() {
            let kind = if item.kind.is_empty() { kind.to_owned() } else { item.kind };
            self.whole.push(ImportedNode { at: format!("{at} items[{index}]"), kind, ..item });
        }
    }
}

impl ImportedNode {
    fn of(at: String, node: &Value) -> Self {
        let node: KubeNode = decode(node);
        let mut body = vec![("spec", encode(&node.machine_spec()))];
        body.extend(node.machine_status().map(|status| ("status", encode(&status))));
        let [kind, name] = [node.kind, node.metadata.name].map(|field| field.0.unwrap_or_default());
        Self { at, kind, name, body: json!(body).to_string() }
    }
}

/// Reads `sn,cpu_milli,memory_mib,gpu,model`, in any order, row by row.
pub(super) fn import_csv(import: &mut ImportContext<'_>, text: &str) -> Result<(), ImportError> {
    let Some(table) = CsvTable::find(text, is_header) else {
        let (found, wanted) =
            (CsvTable::guess(text).map(|table| table.listed()), COLUMNS.map(|(name, _)| name).join(", "));
        let why =
            found.map_or("it is empty".to_owned(), |found| format!("its columns are {found}, not {wanted}"));
        return Err(import.format_mismatch(MACHINE_TABLE, why));
    };
    let places = COLUMNS.map(|(name, _)| table.column(name));
    let mut uses = vec![vec![]; table.columns.len()];
    for (at, (_, what)) in places.iter().zip(COLUMNS) {
        at.iter().for_each(|at| uses[*at].push(what.to_owned()));
    }
    table.report(import, import.name, &uses);
    let mut seen = BTreeSet::new();
    for row in table.rows() {
        let at = format!("{}:{}", import.name, row.line);
        let field = |wanted: &str| {
            let place = COLUMNS.iter().zip(places).find_map(|((name, _), at)| at.filter(|_| *name == wanted));
            place.map_or("", |at| &row.cells[at])
        };
        let number = |wanted: &str| match field(wanted) {
            "" => Ok(None),
            text => whole_number(text).parse::<u64>().map(Some).map_err(|_| {
                format!(
                    "{wanted} is {text:?}, not a whole number of digits alone, without separators and units"
                )
            }),
        };
        let numbers = (number("cpu_milli"), number("memory_mib"), number("gpu"));
        let (cpu, memory, gpu) = match numbers {
            (Ok(cpu), Ok(memory), Ok(gpu)) => (cpu, memory, gpu),
            (Err(why), ..) | (_, Err(why), _) | (.., Err(why)) => {
                import.refuse(1, at, why);
                continue;
            }
        };
        let Some(name) = machine_name(import, &at, field("sn"), &mut seen) else { continue };
        let mut capacity = BTreeMap::new();
        capacity.extend(cpu.map(|milli| ("cpu".to_owned(), cores(milli))));
        capacity.extend(memory.map(|mib| ("memory".to_owned(), format!("{mib}Mi"))));
        let model = Some(field("model").to_owned()).filter(|model| !model.is_empty());
        let spec =
            ImportedMachineSpec { capacity: Some(capacity), gpu, model, ..ImportedMachineSpec::default() };
        import.emit(Kind::Machine, &name, Map::new(), vec![("spec", encode(&spec))]);
    }
    Ok(())
}

/// Formats a CPU quantity in Kubernetes' canonical form.
fn cores(milli: u64) -> String {
    if milli.is_multiple_of(1_000) { (milli / 1_000).to_string() } else { format!("{milli}m") }
}

/// Returns the Machine name `<site>.<node>`, or reports a problem and returns `None` if it is invalid or a duplicate.
fn machine_name(
    import: &mut ImportContext<'_>,
    at: &str,
    node: &str,
    seen: &mut BTreeSet<String>,
) -> Option<String> {
    let site = import.options.site.as_deref().expect("options are checked before anything is read");
    let name = format!("{site}.{}", node.to_lowercase());
    let checked = match import.check_name(Kind::Machine, &name) {
        Ok(()) if seen.insert(name.clone()) => return Some(name),
        Ok(()) => format!("the machine {node:?} is listed twice"),
        Err(_) if node.is_empty() => "the machine has no name".to_owned(),
        Err(why) => why,
    };
    import.refuse(1, at, checked);
    None
}
