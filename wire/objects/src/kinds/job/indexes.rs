//! Parses a Job's index lists, such as `1,3-5,7`.

use crate::field_error::quote;

/// Counts the indexes in a list.
///
/// # Errors
/// Fails if the text is not an ascending list of indexes below `completions`.
pub(super) fn count_indexes(text: &str, completions: i64) -> Result<i64, String> {
    let (mut total, mut previous_end) = (0, None);
    for interval in text.split(',').filter(|_| !text.is_empty()) {
        let (start, end) = parse_interval(interval, completions)?;
        if let Some(previous_end) = previous_end.filter(|previous_end| *previous_end >= start) {
            return Err(format!(
                "non-increasing order, previous: {previous_end}, current: {start}"
            ));
        }
        total += end - start + 1;
        previous_end = Some(end);
    }
    Ok(total)
}

fn parse_interval(interval: &str, completions: i64) -> Result<(i64, i64), String> {
    let parse_index = |text: &str| match text.parse::<i64>() {
        Err(_) => Err(format!("cannot convert string to integer for index: {}", quote(text))),
        Ok(it) if it >= completions => Err(format!("too large index: {}", quote(text))),
        Ok(it) => Ok(it),
    };
    let bounds: Vec<&str> = interval.split('-').collect();
    match bounds.as_slice() {
        [single] => parse_index(single).map(|it| (it, it)),
        [first, last] => {
            let (first, last) = (parse_index(first)?, parse_index(last)?);
            match first >= last {
                true => Err(format!("non-increasing order, previous: {first}, current: {last}")),
                false => Ok((first, last)),
            }
        }
        _ => Err(format!(
            "the fragment {} violates the requirement that an index interval can have at most two parts separated by '-'",
            quote(interval)
        )),
    }
}
