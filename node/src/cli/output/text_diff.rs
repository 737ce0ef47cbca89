//! Line-based diff of two strings, in unified format.

use similar::{Algorithm, DiffTag, capture_diff_slices};

/// Unchanged lines shown around a change.
const CONTEXT: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DiffLine {
    Both(usize, usize),
    Old(usize),
    New(usize),
}

/// Returns a unified diff of `old` and `new` with three lines of context, or an empty string if they are equal.
pub(in crate::cli) fn unified(old_name: &str, new_name: &str, old: &str, new: &str) -> String {
    let old_lines: Vec<&str> = old.lines().collect();
    let new_lines: Vec<&str> = new.lines().collect();
    let steps = steps(&old_lines, &new_lines);
    let changed: Vec<usize> = steps
        .iter()
        .enumerate()
        .filter(|(_, step)| !matches!(step, DiffLine::Both(..)))
        .map(|(at, _)| at)
        .collect();
    let Some((&first, rest)) = changed.split_first() else { return String::new() };
    let mut out = format!("--- {old_name}\n+++ {new_name}\n");
    let mut start = first;
    let mut end = first;
    for &at in rest {
        if at - end > 2 * CONTEXT {
            hunk(&mut out, &steps, start, end, &old_lines, &new_lines);
            start = at;
        }
        end = at;
    }
    hunk(&mut out, &steps, start, end, &old_lines, &new_lines);
    out
}

fn hunk(out: &mut String, steps: &[DiffLine], start: usize, end: usize, old: &[&str], new: &[&str]) {
    let from = start.saturating_sub(CONTEXT);
    let shown = &steps[from..(end + CONTEXT + 1).min(steps.len())];
    let count = |is: fn(&DiffLine) -> bool, steps: &[DiffLine]| steps.iter().filter(|step| is(step)).count();
    let in_old: fn(&DiffLine) -> bool = |step| !matches!(step, DiffLine::New(_));
    let in_new: fn(&DiffLine) -> bool = |step| !matches!(step, DiffLine::Old(_));
    let range = |is: fn(&DiffLine) -> bool| {
        let before = count(is, &steps[..from]);
        let within = count(is, shown);
        // An empty range names the line before it.
        format!("{},{within}", if within == 0 { before } else { before + 1 })
    };
    out.push_str(&format!("@@ -{} +{} @@\n", range(in_old), range(in_new)));
    for step in shown {
        let (sign, line) = match *step {
            DiffLine::Both(at, _) => (' ', old[at]),
            DiffLine::Old(at) => ('-', old[at]),
            DiffLine::New(at) => ('+', new[at]),
        };
        out.push(sign);
        out.push_str(line);
        out.push('\n');
    }
}

/// Returns the edit script from `old` to `new`, computed with Myers' algorithm.
fn steps(old: &[&str], new: &[&str]) -> Vec<DiffLine> {
    let steps = capture_diff_slices(Algorithm::Myers, old, new).into_iter().flat_map(|part| {
        let old = part.old_range();
        let new = part.new_range();
        match part.tag() {
            DiffTag::Equal => old.zip(new).map(|(old, new)| DiffLine::Both(old, new)).collect::<Vec<_>>(),
            DiffTag::Delete | DiffTag::Insert | DiffTag::Replace => {
                old.map(DiffLine::Old).chain(new.map(DiffLine::New)).collect()
            }
        }
    });
    steps.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_line_is_shown_with_context() {
        let old = "a\nb\nc\nd\ne\nf\ng\nh\n";
        let new = old.replace("e\n", "E\n");
        assert_eq!(
            unified("x", "y", old, &new),
            "--- x\n+++ y\n@@ -2,7 +2,7 @@\n b\n c\n d\n-e\n+E\n f\n g\n h\n"
        );
        assert_eq!(unified("x", "y", old, old), "");
    }

    #[test]
    fn distant_changes_get_separate_hunks() {
        let old: String = (0..30).map(|line| format!("{line}\n")).collect();
        let new = old.replace("\n3\n", "\nthree\n").replace("\n25\n", "\n");
        let diff = unified("x", "y", &old, &new);
        assert_eq!(diff.matches("@@ -").count(), 2, "{diff}");
        assert!(diff.contains("-25\n") && diff.contains("+three\n"));
    }

    #[test]
    fn a_new_text_is_all_additions() {
        assert_eq!(unified("x", "y", "", "a\nb\n"), "--- x\n+++ y\n@@ -0,0 +1,2 @@\n+a\n+b\n");
        assert_eq!(unified("x", "y", "a\n", ""), "--- x\n+++ y\n@@ -1,1 +0,0 @@\n-a\n");
    }

    #[test]
    fn edit_script_is_correct_and_minimal() {
        // The test covers pairs of texts of up to five lines, each line one of three.
        let words = |mut code: usize| {
            let mut lines = Vec::new();
            while code > 0 {
                lines.push(["a", "b", "c"][code % 3]);
                code /= 3;
            }
            lines
        };
        for left in 0..243 {
            for right in (0..243).step_by(7) {
                let old = words(left);
                let new = words(right);
                let steps = steps(&old, &new);
                let rebuilt: Vec<&str> = steps
                    .iter()
                    .filter_map(|step| match step {
                        DiffLine::Both(a, b) => {
                            assert_eq!(old[*a], new[*b]);
                            Some(new[*b])
                        }
                        DiffLine::New(b) => Some(new[*b]),
                        DiffLine::Old(_) => None,
                    })
                    .collect();
                let taken = steps.iter().filter(|step| !matches!(step, DiffLine::New(_))).count();
                assert_eq!((rebuilt, taken), (new.clone(), old.len()), "{old:?} {new:?}");
                let kept = steps.iter().filter(|step| matches!(step, DiffLine::Both(..))).count();
                assert_eq!(kept, longest_common(&old, &new), "{old:?} {new:?}");
            }
        }
    }

    fn longest_common(old: &[&str], new: &[&str]) -> usize {
        let mut row = vec![0; new.len() + 1];
        for old in old {
            let mut diagonal = 0;
            for (at, new) in new.iter().enumerate() {
                let above = row[at + 1];
                row[at + 1] = if old == new { diagonal + 1 } else { above.max(row[at]) };
                diagonal = above;
            }
        }
        row[new.len()]
    }
}
