//! Parses a Job's index lists, such as `1,3-5,7`.

use crate::field_error::quote;

#[derive(Debug, thiserror::Error)]
pub(super) enum IndexListError {
    #[error("cannot convert string to integer for index: {}", quote(.0))]
    NotAnInteger(String),
    #[error("too large index: {}", quote(.0))]
    TooLarge(String),
    #[error("non-increasing order, previous: {previous}, current: {current}")]
    NotIncreasing { previous: i64, current: i64 },
    #[error(
        "the fragment {} violates the requirement that an index interval can have at most two parts separated by '-'",
        quote(.0)
    )]
    TooManyParts(String),
}

/// Counts the indexes in a list.
///
/// # Errors
/// Fails if the text is not an ascending list of indexes below `completions`.
pub(super) fn count_indexes(text: &str, completions: i64) -> Result<i64, IndexListError> {
    let (mut total, mut previous_end) = (0, None);
    for interval in text.split(',').filter(|_| !text.is_empty()) {
        let (start, end) = parse_interval(interval, completions)?;
        if let Some(previous) = previous_end.filter(|it| *it >= start) {
            return Err(IndexListError::NotIncreasing { previous, current: start });
        }
        total += end - start + 1;
        previous_end = Some(end);
    }
    Ok(total)
}

fn parse_interval(interval: &str, completions: i64) -> Result<(i64, i64), IndexListError> {
    let parse_index = |text: &str| match text.parse::<i64>() {
        Err(_) => Err(IndexListError::NotAnInteger(text.to_owned())),
        Ok(it) if it >= completions => Err(IndexListError::TooLarge(text.to_owned())),
        Ok(it) => Ok(it),
    };
    let bounds: Vec<&str> = interval.split('-').collect();
    match bounds.as_slice() {
        [single] => parse_index(single).map(|it| (it, it)),
        [first, last] => {
            let (first, last) = (parse_index(first)?, parse_index(last)?);
            match first >= last {
                true => Err(IndexListError::NotIncreasing { previous: first, current: last }),
                false => Ok((first, last)),
            }
        }
        _ => Err(IndexListError::TooManyParts(interval.to_owned())),
    }
}
