//! An OTLP/HTTP endpoint that records the names of the spans of each trace.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use parking_lot::Mutex;

type Traces = Mutex<BTreeMap<Vec<u8>, BTreeSet<String>>>;

pub struct Collector {
    pub url: String,
    traces: Arc<Traces>,
}

impl Collector {
    #[expect(clippy::disallowed_methods, reason = "the collector runs outside the cluster")]
    pub fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let traces = Arc::<Traces>::default();
        let recorded = traces.clone();
        std::thread::spawn(move || {
            for connection in listener.incoming().flatten() {
                let _ = receive(connection, &recorded); // kactor may be killed at any time.
            }
        });
        Self { url, traces }
    }

    /// Looks for one trace that has all these spans.
    pub fn find_trace(&self, names: &[&str]) -> Result<(), String> {
        let traces = self.traces.lock();
        match traces.values().any(|spans| names.iter().all(|it| spans.contains(*it))) {
            true => Ok(()),
            false => Err(format!("{:?}", traces.values().collect::<BTreeSet<_>>())),
        }
    }
}

fn receive(mut connection: TcpStream, traces: &Traces) -> io::Result<()> {
    let mut reader = BufReader::new(&connection);
    let lines = (&mut reader).lines().map_while(Result::ok).take_while(|it| !it.is_empty());
    let head: Vec<String> = lines.collect();
    let length = head.iter().find_map(|it| it.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body)?;
    let expected = ["POST /v1/traces HTTP/1.1", "content-type: application/x-protobuf"];
    if expected.iter().all(|line| head.iter().any(|it| it == line)) {
        // OTLP field numbers: resource_spans (1), scope_spans (2), spans (2); in a span, trace_id (1) and name (5).
        let scopes = fields(&body, 1).into_iter().flat_map(|resource| fields(resource, 2));
        for span in scopes.flat_map(|scope| fields(scope, 2)) {
            let name = String::from_utf8_lossy(fields(span, 5)[0]).into_owned();
            traces.lock().entry(fields(span, 1)[0].to_vec()).or_default().insert(name);
        }
    }
    connection.write_all(b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n")
}

/// Returns the values of a length-delimited field of a protobuf message.
fn fields(mut message: &[u8], number: usize) -> Vec<&[u8]> {
    let mut values = Vec::new();
    while !message.is_empty() {
        let key = varint(&mut message);
        let length = match key & 7 {
            0 => {
                varint(&mut message);
                0
            }
            1 => 8,
            _ => varint(&mut message),
        };
        let (value, rest) = message.split_at(length);
        values.extend((key >> 3 == number).then_some(value));
        message = rest;
    }
    values
}

fn varint(bytes: &mut &[u8]) -> usize {
    let (digits, rest) = bytes.split_at(bytes.iter().position(|it| *it < 0x80).unwrap() + 1);
    *bytes = rest;
    digits.iter().rev().fold(0, |value, it| (value << 7) | usize::from(it & 0x7f))
}
