//! The table of all CEL functions and operators: their parameter and result types, cost and implementation.
//!
//! Each library is a file with a `FUNCTIONS` constant. To add one, list it in `LIBRARIES`.

mod authorizer;
mod conversions;
mod dates;
pub(crate) mod format;
mod json_patch;
pub(crate) mod lists;
mod named_format;
mod network;
pub(crate) mod operators;
mod optionals;
mod quantities;
pub(crate) mod regexes;
mod semver;
mod sets;
mod strings;
mod url;

use crate::overload::Overload;

const LIBRARIES: &[&[Overload]] = &[
    operators::FUNCTIONS,
    conversions::FUNCTIONS,
    strings::FUNCTIONS,
    format::FUNCTIONS,
    json_patch::FUNCTIONS,
    lists::FUNCTIONS,
    optionals::FUNCTIONS,
    dates::FUNCTIONS,
    regexes::FUNCTIONS,
    sets::FUNCTIONS,
    url::FUNCTIONS,
    network::FUNCTIONS,
    quantities::FUNCTIONS,
    semver::FUNCTIONS,
    named_format::FUNCTIONS,
    authorizer::FUNCTIONS,
];

/// All overloads of a function, in library order.
pub(crate) fn overloads(name: &str) -> impl Iterator<Item = &'static Overload> {
    LIBRARIES.iter().flat_map(|it| it.iter()).filter(move |it| it.name == name)
}
