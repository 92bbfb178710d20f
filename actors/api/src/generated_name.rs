//! Random suffixes for generated names.

use kactor_objects::names;
use kactor_runtime::env::Env;

pub(crate) fn random_suffix(env: &Env) -> String {
    let alphabet = names::GENERATED_SUFFIX_ALPHABET.as_bytes();
    // Each random number costs a system call, and one has enough digits for the whole suffix.
    let (random, base) = (env.random_u64(), alphabet.len() as u64);
    let random_char =
        |place| char::from(alphabet[(random / base.pow(place as u32) % base) as usize]);
    (0..names::GENERATED_SUFFIX_LEN).map(random_char).collect()
}
