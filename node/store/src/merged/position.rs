//! Positions of list elements (fractional indexing): strings of base-62 digits that sort between those of their
//! neighbours.
//!
//! A position is `PREFIX TAG STEP SALT`. The tag is random each time a store is opened. An element that is inserted
//! next to one with the same tag shares its prefix and takes the next step, so consecutive insertions are not
//! interleaved with concurrent ones at the same index.

/// The digits of positions, in the order of their bytes.
const DIGITS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
/// Number of prefix digits that are incremented or decremented for an insertion at either end of a list.
const COUNTING: usize = 8;
/// Digits of the tag.
pub(crate) const TAG: usize = 6;
/// Number of digits of the step, which orders consecutive insertions with one tag.
const STEP: usize = 3;
/// Number of random digits at the end, which keep a reused position from receiving concurrent edits of its earlier
/// element.
const SALT: usize = 2;

/// Returns a random tag.
pub(crate) fn tag() -> String {
    random(TAG)
}

/// Returns the position of the element at `index` of a plain list, which is the same at every store.
pub(crate) fn of_index(index: usize) -> String {
    digits_of(62_u64.pow(COUNTING as u32) / 2 + index as u64, COUNTING) + "1"
}

/// Returns a new position between two others, or beyond the only one.
pub(crate) fn between(before: Option<&str>, after: Option<&str>, tag: &str) -> String {
    let fits =
        |new: &String| before.is_none_or(|it| it < new.as_str()) && after.is_none_or(|it| new.as_str() < it);
    let next = before.and_then(|before| in_run(before, tag, 1)).filter(fits);
    next.or_else(|| after.and_then(|after| in_run(after, tag, -1)).filter(fits)).unwrap_or_else(|| {
        let prefix = match (before, after) {
            (before, None) => counted(before, 1),
            (None, Some(after)) if number_of(after, COUNTING) > 0 => counted(Some(after), -1),
            (before, Some(after)) => halved(before.unwrap_or_default(), after),
        };
        format!("{prefix}{tag}{}{}", digits_of(62_u64.pow(STEP as u32) / 2, STEP), random(SALT))
    })
}

/// Returns the position one step from a neighbour that has the same tag.
fn in_run(neighbour: &str, tag: &str, step: i64) -> Option<String> {
    let (run, rest) = neighbour.split_at_checked(neighbour.len().checked_sub(STEP + SALT)?)?;
    let next =
        number_of(rest, STEP).checked_add_signed(step).filter(|next| *next < 62_u64.pow(STEP as u32))?;
    run.ends_with(tag).then(|| format!("{run}{}{}", digits_of(next, STEP), random(SALT)))
}

/// Returns `count` random digits other than 0, because nothing could be inserted directly before a position that ends
/// with 0.
fn random(count: usize) -> String {
    let mut bytes = vec![0; count];
    // Without random numbers a position can collide with another writer's. The two elements are then listed as a
    // conflict.
    let _ = getrandom::fill(&mut bytes);
    bytes.iter().map(|byte| char::from(DIGITS[1 + usize::from(*byte) % 61])).collect()
}

fn value_of(digit: u8) -> usize {
    DIGITS.iter().position(|known| *known == digit).unwrap_or(0)
}

/// Returns the first `count` digits as a number.
fn number_of(position: &str, count: usize) -> u64 {
    let digits = position.bytes().map(value_of).chain(std::iter::repeat(0));
    digits.take(count).fold(0, |number, digit| number * 62 + digit as u64)
}

fn digits_of(number: u64, count: usize) -> String {
    (0..count as u32)
        .rev()
        .map(|place| char::from(DIGITS[(number / 62_u64.pow(place) % 62) as usize]))
        .collect()
}

/// Returns the prefix that is one step away from a position's, or the one in the middle of all.
fn counted(from: Option<&str>, step: i64) -> String {
    let middle = 62_u64.pow(COUNTING as u32) / 2;
    digits_of(from.map_or(middle, |from| number_of(from, COUNTING).saturating_add_signed(step)), COUNTING)
}

/// Returns digits that sort between two positions, whatever follows them.
fn halved(before: &str, after: &str) -> String {
    let mut before = before.bytes().map(value_of);
    let mut after = Some(after.bytes().map(value_of));
    let mut digits = String::new();
    loop {
        let low = before.next().unwrap_or(0);
        // Only a faulty peer writes a position that ends here.
        let high = after.as_mut().and_then(Iterator::next).unwrap_or(DIGITS.len());
        if high > low + 1 {
            digits.push(char::from(DIGITS[(low + high) / 2]));
            return digits;
        }
        digits.push(char::from(DIGITS[low]));
        if high > low {
            // These digits are already smaller than the upper position.
            after = None;
        }
    }
}
