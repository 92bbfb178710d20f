//! Random suffixes for generated names.

use kactor_objects::names;
use kactor_runtime::env::Env;

pub(crate) fn random_suffix(env: &Env) -> String {
    let alphabet = names::GENERATED_SUFFIX_ALPHABET.as_bytes();
    let random_char = |_| char::from(alphabet[(env.random_u64() % alphabet.len() as u64) as usize]);
    (0..names::GENERATED_SUFFIX_LEN).map(random_char).collect()
}
