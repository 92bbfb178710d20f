name: kactor cluster
description: Creates a local kactor cluster and makes it kubectl's current context.
inputs:
  url:
    description: Where the kactor binary of a release is. Without it, the kactor in PATH is used.
    default: ""
  sha256:
    description: The checksum of that binary, unless url ends with it as "#sha256=CHECKSUM".
    default: ""
  cluster_name:
    description: The name of the cluster.
    default: local
  nodes:
    description: The number of nodes.
    default: "1"
  wait:
    description: How many seconds to wait for the nodes.
    default: "120"
  args:
    description: More arguments of `kactor cluster create`, separated by white space.
    default: ""
  install_only:
    description: Install kactor and what it needs, but create no cluster.
    default: "false"
runs:
  using: composite
  steps:
  - shell: bash
    run: '"$GITHUB_ACTION_PATH/create.sh"'
    env:
      INPUT_URL: ${{ inputs.url }}
      INPUT_SHA256: ${{ inputs.sha256 }}
      INPUT_CLUSTER_NAME: ${{ inputs.cluster_name }}
      INPUT_NODES: ${{ inputs.nodes }}
      INPUT_WAIT: ${{ inputs.wait }}
      INPUT_ARGS: ${{ inputs.args }}
      INPUT_INSTALL_ONLY: ${{ inputs.install_only }}
