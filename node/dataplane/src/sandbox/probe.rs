//! `kactor dataplane --data-dir DIR --probe FILE...`: enters the proxy's sandbox and reports what it can do there.

use std::fs::File;
use std::io;
use std::net::ToSocketAddrs;
use std::os::unix::net::UnixDatagram;

use kactor_text::terminal;

use super::Sandbox;

/// Prints one line for each attempt.
pub fn run(sandbox: &Sandbox, files: &[String]) -> anyhow::Result<()> {
    super::close_inherited_descriptors()?;
    sandbox.enter()?;
    for file in files {
        report(&format!("read {}", terminal::escape(file)), File::open(file).map(drop));
    }
    report("create a file", File::create_new("/probe").map(drop));
    report("open a Unix socket", UnixDatagram::unbound().map(drop));
    let too_much = usize::try_from(sandbox.memory_bytes_max).unwrap_or(usize::MAX);
    let mut buffer = Vec::<u8>::new();
    report("exceed the memory limit", buffer.try_reserve(too_much).map_err(io::Error::other));
    std::hint::black_box(&buffer); // Otherwise the compiler may remove the allocation.
    report("resolve localhost", ("localhost", 0).to_socket_addrs().map(drop));
    Ok(())
}

fn report(attempt: &str, result: io::Result<()>) {
    match result {
        Ok(()) => println!("{attempt}: allowed"),
        Err(error) => println!("{attempt}: denied ({error})"),
    }
}
