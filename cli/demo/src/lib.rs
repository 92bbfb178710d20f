//! The program in the demo's image. `build.rs` compiles this file as a binary too, so it uses only `std`.

pub mod client;
pub mod server;

use std::process::ExitCode;

/// The executable file of the program.
#[cfg(not(program))]
pub const PROGRAM: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/demo"));

const USAGE: &str = "Usage: kactor demo-server [--port PORT]
       kactor demo-client http://HOST[:PORT][/PATH] [--times N]";

#[derive(Debug, PartialEq, Eq)]
enum Command {
    Help,
    Serve { port: u16 },
    Request { url: String, times: u32 },
}

/// The program's entry point.
pub fn main() -> ExitCode {
    let args = std::env::args_os().skip(1).map(|it| it.to_string_lossy().into_owned());
    let result = match parse(args) {
        Some(Command::Serve { port }) => server::run(port),
        Some(Command::Request { url, times }) => client::run(&url, times),
        Some(Command::Help) => {
            println!("{USAGE}");
            Ok(())
        }
        None => {
            eprintln!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    if let Err(error) = result {
        eprintln!("error: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// Accepts what the two commands of the `kactor` binary accept.
fn parse(mut args: impl Iterator<Item = String>) -> Option<Command> {
    let (mut words, mut port, mut times) = (Vec::new(), None, None);
    while let Some(arg) = args.next() {
        let (name, attached) = arg.split_once('=').map_or((&*arg, None), |it| (it.0, Some(it.1)));
        let mut value = || attached.map(str::to_owned).or_else(|| args.next());
        match name {
            "-h" | "--help" => return Some(Command::Help),
            "-v" | "-vv" | "-vvv" | "--verbose" => {}
            "--port" => port = Some(value()?.parse().ok()?),
            "--times" => times = Some(value()?.parse().ok()?),
            _ => words.push(arg),
        }
    }
    match (words.as_slice(), port, times) {
        ([command], _, None) if command == "demo-server" => {
            Some(Command::Serve { port: port.unwrap_or(8080) })
        }
        ([command, url], None, _) if command == "demo-client" => {
            Some(Command::Request { url: url.clone(), times: times.unwrap_or(1) })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_the_command_lines_of_released_images() {
        let request = |url: &str, times| Some(Command::Request { url: url.to_owned(), times });
        for (line, expected) in [
            ("demo-server", Some(Command::Serve { port: 8080 })),
            ("demo-server -v --port 80", Some(Command::Serve { port: 80 })),
            ("demo-client http://a/?b=c", request("http://a/?b=c", 1)),
            ("demo-client --times=5 http://a", request("http://a", 5)),
            ("demo-client --help", Some(Command::Help)),
            ("demo-server --port 70000", None),
            ("demo-server --times 2", None),
            ("demo-client", None),
        ] {
            assert_eq!(parse(line.split(' ').map(str::to_owned)), expected, "{line}");
        }
    }
}
