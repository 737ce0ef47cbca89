//! A line diff for failure messages.

/// Unchanged lines that are shown before and after a change.
const CONTEXT_LINES: usize = 3;

/// Returns the lines that only `expected` has with `-`, and those that only `actual` has with `+`.
pub(super) fn line_diff(expected: &str, actual: &str) -> String {
    let (old, new): (Vec<_>, Vec<_>) = (expected.lines().collect(), actual.lines().collect());
    // `common[i][j]` is the length of the longest common subsequence of `old[i..]` and `new[j..]`.
    let mut common = vec![vec![0_u32; new.len() + 1]; old.len() + 1];
    for i in (0..old.len()).rev() {
        for j in (0..new.len()).rev() {
            common[i][j] = if old[i] == new[j] {
                common[i + 1][j + 1] + 1
            } else {
                common[i + 1][j].max(common[i][j + 1])
            };
        }
    }
    let (mut i, mut j, mut lines) = (0, 0, vec![]);
    while i < old.len() || j < new.len() {
        if old.get(i) == new.get(j) {
            lines.push((i + 1, ' ', old[i]));
            (i, j) = (i + 1, j + 1);
        } else if j == new.len() || i < old.len() && common[i + 1][j] >= common[i][j + 1] {
            lines.push((i + 1, '-', old[i]));
            i += 1;
        } else {
            lines.push((i + 1, '+', new[j]));
            j += 1;
        }
    }
    let is_near_change = |index: usize| {
        let nearby = &lines[index.saturating_sub(CONTEXT_LINES)..lines.len().min(index + CONTEXT_LINES + 1)];
        nearby.iter().any(|(_, sign, _)| *sign != ' ')
    };
    let shown = lines.iter().enumerate().filter(|(index, _)| is_near_change(*index));
    shown.map(|(_, (number, sign, line))| format!("{number:5} {sign} {line}\n")).collect()
}
