//! The results table.

/// A measurement's name, result and baseline.
pub struct ResultRow {
    name: String,
    measured: String,
    baseline: String,
}

impl ResultRow {
    pub fn new(name: &str, measured: String, baseline: &str) -> Self {
        Self { name: name.to_owned(), measured, baseline: baseline.to_owned() }
    }
}

pub fn print(rows: &[ResultRow]) {
    println!(
        "\nSame machine, same disk, same client (HTTP/1.1, one request at a time on each connection, 256-byte values,"
    );
    println!(
        "a sync before each response). etcd: plaintext JSON gateway. kactor and kube-apiserver: \
             Kubernetes API over TLS.\n"
    );
    let width = |cell: fn(&ResultRow) -> &str| {
        rows.iter().map(|it| cell(it).chars().count()).max().unwrap_or(0)
    };
    let (name_width, result_width) = (width(|it| &it.name), width(|it| &it.measured));
    for row in rows {
        println!("{:<name_width$}  {:<result_width$}  {}", row.name, row.measured, row.baseline);
    }
}
