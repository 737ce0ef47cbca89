//! Extraction of the metrics and labels that a PromQL expression refers to.

/// A metric with its matchers.
#[derive(Debug, PartialEq)]
pub(super) struct PromqlSelector {
    pub(super) metric: String,
    /// Label matchers, each with its literal values; none for a dashboard variable.
    pub(super) matchers: Vec<(String, Vec<String>)>,
}

/// Returns the selectors of Driftless's metrics and of those of the process.
pub(super) fn selectors(expression: &str) -> Vec<PromqlSelector> {
    let is_of_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let mut found = vec![];
    let mut rest = expression;
    while let Some(start) = rest.find(is_of_name) {
        rest = &rest[start..];
        let end = rest.find(|c| !is_of_name(c)).unwrap_or(rest.len());
        let (name, after) = rest.split_at(end);
        rest = after;
        let mut matchers = vec![];
        if let Some((inside, after)) = after.strip_prefix('{').and_then(|inside| inside.split_once('}')) {
            matchers = inside.split(',').map(matcher).collect();
            rest = after;
        }
        if name.starts_with("driftless_") || name.starts_with("process_") {
            found.push(PromqlSelector { metric: name.to_owned(), matchers });
        }
    }
    found
}

fn matcher(text: &str) -> (String, Vec<String>) {
    let (label, value) = text.split_once(['=', '!']).unwrap();
    let value = value.trim_start_matches(['=', '~']).trim_matches('"');
    let is_plain = |value: &&str| !value.is_empty() && value.chars().all(|c| c.is_ascii_alphanumeric());
    (label.trim().to_owned(), value.split('|').filter(is_plain).map(str::to_owned).collect())
}

/// Returns the labels by which an expression groups or joins.
pub(super) fn grouped_by(expression: &str) -> Vec<String> {
    let groups = ["by (", "on ("].into_iter().flat_map(|word| expression.split(word).skip(1));
    let lists = groups.filter_map(|rest| rest.split(')').next());
    lists.flat_map(|list| list.split(',')).map(|label| label.trim().to_owned()).collect()
}

#[test]
fn an_expression_gives_its_metrics_labels_and_values() {
    let expression = "sum by (job, code) (rate(driftless_a_total{reason!~\"Held|NoProfile\",job=~\"$job\"}[5m])) \
         / on (job) process_b > 1";
    let matchers = vec![
        ("reason".to_owned(), vec!["Held".to_owned(), "NoProfile".to_owned()]),
        ("job".to_owned(), vec![]),
    ];
    let expected = [
        PromqlSelector { metric: "driftless_a_total".to_owned(), matchers },
        PromqlSelector { metric: "process_b".to_owned(), matchers: vec![] },
    ];
    assert_eq!(selectors(expression), expected);
    assert_eq!(grouped_by(expression), ["job", "code", "job"]);
}
