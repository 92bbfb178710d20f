//! Debian's builds of common servers run as restricted pods with a read-only root, and each responds to a request.
//!
//! As in their official images, they log by opening /dev/stdout or /dev/stderr, and Redis stores its data in a
//! `VOLUME`.

use std::collections::BTreeSet;
use std::path::Path;

use kactor_tests::harness::{NodeRuntime, postgresql, skip};
use serde_json::{Value, json};

use super::images::Layer;
use super::node::{RuntimeNode, pod};

const PACKAGES: &str = "nginx apache2-bin php8.2-fpm redis-tools postgresql";
/// The Redis server is a multi-call binary: its behavior depends on the name that it is called by.
const REDIS: &str = "/usr/bin/redis-check-rdb";
const BINARIES: [&str; 6] = [
    "/usr/sbin/nginx",
    "/usr/sbin/apache2",
    "/usr/lib/apache2/modules/mod_mpm_event.so",
    "/usr/lib/apache2/modules/mod_authz_core.so",
    "/usr/bin/redis-cli",
    REDIS,
];

const NGINX: &str = "
daemon off; pid /tmp/nginx.pid; error_log /var/log/nginx/error.log; events {}
http {
    access_log /var/log/nginx/access.log;
    client_body_temp_path /tmp/a; proxy_temp_path /tmp/b; fastcgi_temp_path /tmp/c;
    uwsgi_temp_path /tmp/d; scgi_temp_path /tmp/e;
    server {
        listen 8080; root /www;
        location /page.php {
            fastcgi_pass 127.0.0.1:9000;
            fastcgi_param SCRIPT_FILENAME /www/page.php; fastcgi_param REQUEST_METHOD GET;
        }
    }
}";
const APACHE: &str = "
LoadModule mpm_event_module /usr/lib/apache2/modules/mod_mpm_event.so
LoadModule authz_core_module /usr/lib/apache2/modules/mod_authz_core.so
ServerName localhost
Listen 127.0.0.1:8080
StartServers 1
DefaultRuntimeDir /tmp
PidFile /tmp/apache.pid
DocumentRoot /www
ErrorLog /proc/self/fd/2
CustomLog /proc/self/fd/1 %r
";
const PHP_FPM: &str = "
[global]
error_log = /proc/self/fd/2
[www]
listen = 127.0.0.1:9000
access.log = /proc/self/fd/2
pm = static
pm.max_children = 1
";

/// Finds php-fpm, whose file name includes the PHP version.
fn php_fpm() -> Option<String> {
    let paths =
        std::fs::read_dir("/usr/sbin").ok()?.flatten().map(|it| it.path().display().to_string());
    paths.filter(|it| it.starts_with("/usr/sbin/php-fpm")).max()
}

fn layer(php_fpm: &str) -> Vec<u8> {
    let mut files: BTreeSet<String> =
        BINARIES.into_iter().chain([php_fpm]).map(str::to_owned).collect();
    files.extend(postgresql::libraries(&files));
    files.insert("/usr/share/zoneinfo/UTC".to_owned());
    let copied =
        files.iter().fold(Layer::empty(), |layer, it| layer.file(it, std::fs::read(it).unwrap()));
    copied
        .link("usr/bin/redis-server", REDIS)
        .link("usr/sbin/php-fpm", php_fpm)
        .link("var/log/nginx/access.log", "/dev/stdout")
        .link("var/log/nginx/error.log", "/dev/stderr")
        .dir("data", 0o755, 999)
        .file("etc/nginx/nginx.conf", NGINX)
        .file("etc/apache.conf", APACHE)
        .file("etc/php-fpm.conf", PHP_FPM)
        .file("www/page.txt", "static")
        .file("www/page.php", "<?php echo 6 * 7;")
        .finish()
}

/// A pod whose containers run these commands; `scratch` is their one writable mount.
fn server(name: &str, image: &str, scratch: &str, commands: &[&str]) -> Value {
    let fields = format!(
        "image: '{image}'
longRunning: true
securityContext: {{readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {{drop: [ALL]}}}}
volumeMounts: [{{name: scratch, mountPath: {scratch}}}]
pod:
  securityContext: {{runAsNonRoot: true, runAsUser: 999, runAsGroup: 999, seccompProfile: {{type: RuntimeDefault}}}}
  volumes: [{{name: scratch, emptyDir: {{}}}}]"
    );
    let mut server = pod(name, commands[0], &fields);
    let containers = server["spec"]["containers"].as_array_mut().unwrap();
    for (index, command) in commands.iter().enumerate().skip(1) {
        let mut container = containers[0].clone();
        container["name"] = json!(format!("other-{index}"));
        container["command"][2] = json!(command);
        containers.push(container);
    }
    server
}

#[test]
fn real_servers_run_as_non_root_with_read_only_root() {
    let is_installed =
        BINARIES.iter().all(|it| Path::new(it).exists()) && postgresql::is_available();
    let Some(php_fpm) = php_fpm().filter(|_| is_installed) else {
        return skip(&format!("needs the packages {PACKAGES}"));
    };
    let Some(node) = RuntimeNode::start(NodeRuntime::Embedded) else { return };
    node.import_layers("servers:1", json!({ "Volumes": { "/data": {} } }), vec![layer(&php_fpm)]);
    node.import(&postgresql::tarball_named(node.cluster.dir(), "postgres:1"));
    let postgres =
        "PGDATA=/var/run/postgresql/data POSTGRES_PASSWORD=x exec docker-entrypoint.sh postgres";
    node.create(&[
        server("nginx", "servers:1", "/tmp", &["exec nginx"]),
        server(
            "apache",
            "servers:1",
            "/tmp",
            &["exec apache2 -d / -f /etc/apache.conf -DFOREGROUND"],
        ),
        server(
            "php",
            "servers:1",
            "/tmp",
            &["exec php-fpm -F -n -y /etc/php-fpm.conf", "exec nginx"],
        ),
        server(
            "redis",
            "servers:1",
            "/tmp",
            &["exec redis-server --dir /data --logfile /dev/stdout"],
        ),
        server("postgres", "postgres:1", "/var/run/postgresql", &[postgres]),
    ]);
    let pods = node.wait_until_settled();
    for (name, request, response, logged) in [
        ("nginx", "wget -qO- 127.0.0.1:8080/page.txt", "static", "GET /page.txt"),
        ("apache", "wget -qO- 127.0.0.1:8080/page.txt", "static", "GET /page.txt"),
        ("php", "wget -qO- 127.0.0.1:8080/page.php", "42", "\"GET"),
        ("redis", "redis-cli save", "OK", "DB saved on disk"),
        ("postgres", "psql -U postgres -Atc 'select 6 * 7'", "42", "ready to accept connections"),
    ] {
        assert_eq!(pods[name]["phase"], "Running", "{name}: {}", node.logs(name));
        node.kubectl.wait_for(&["exec", name, "-c", "main", "--", "sh", "-c", request], |it| {
            it.trim() == response
        });
        node.kubectl.wait_for(&["logs", name, "-c", "main"], |it| it.contains(logged));
    }
}
