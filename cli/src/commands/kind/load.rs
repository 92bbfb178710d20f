//! `kind load`: imports images into the nodes of a local cluster.

use std::fs::File;
use std::io::Read;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use kactor_local::{LocalCluster, LocalNode};
use kactor_text::terminal::escape;

use crate::commands::image::import::into_nodes;

pub fn from_docker(
    cluster: &LocalCluster,
    node_names: &[String],
    images: &[String],
) -> anyhow::Result<()> {
    let nodes = select_nodes(cluster, node_names)?;
    let no_docker = "failed to run docker; `kind load image-archive` needs none";
    // Otherwise each node would report an empty tarball, and hide the cause.
    for image in images {
        let mut inspect = Command::new("docker");
        let status = inspect.args(["image", "inspect", image]).stdout(Stdio::null()).status();
        ensure!(status.context(no_docker)?.success(), "image: {image:?} not present locally");
    }
    let save = Command::new("docker").arg("save").args(images).stdout(Stdio::piped()).spawn();
    let mut save = save.context(no_docker)?;
    let loaded = load(cluster, &nodes, &mut save.stdout.take().expect("stdout is piped"));
    let status = save.wait()?;
    loaded?;
    ensure!(status.success(), "`docker save` failed ({status})");
    Ok(())
}

pub fn from_archives(
    cluster: &LocalCluster,
    node_names: &[String],
    files: &[PathBuf],
) -> anyhow::Result<()> {
    let nodes = select_nodes(cluster, node_names)?;
    let open = |path: &PathBuf| {
        File::open(path).with_context(|| format!("failed to open {}", path.display()))
    };
    let files = files.iter().map(open).collect::<anyhow::Result<Vec<_>>>()?;
    files.into_iter().try_for_each(|mut it| load(cluster, &nodes, &mut it))
}

fn load(
    cluster: &LocalCluster,
    nodes: &[LocalNode<'_>],
    tarball: &mut dyn Read,
) -> anyhow::Result<()> {
    for image in into_nodes(cluster, nodes, tarball)? {
        eprintln!(
            "Image: \"{}\" with ID \"{}\" is loaded",
            escape(&image.tags.join(", ")),
            image.id
        );
    }
    Ok(())
}

fn select_nodes<'a>(
    cluster: &'a LocalCluster,
    names: &[String],
) -> anyhow::Result<Vec<LocalNode<'a>>> {
    let names = Vec::from_iter(names.iter().filter(|it| !it.is_empty()));
    for name in &names {
        ensure!(cluster.nodes().any(|it| it.name() == **name), "unknown node: {name:?}");
    }
    Ok(cluster.nodes().filter(|it| names.is_empty() || names.contains(&&it.name())).collect())
}
