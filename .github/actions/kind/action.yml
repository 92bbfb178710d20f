name: kactor as kind
description: Creates a local kactor cluster from the inputs of helm/kind-action, and puts a `kind` into PATH.
inputs:
  url:
    description: Where the kactor binary of a release is. Without it, the kactor in PATH is used.
    default: ""
  sha256:
    description: The checksum of that binary, unless url ends with it as "#sha256=CHECKSUM".
    default: ""
  config:
    description: The path of kind's configuration file.
    default: ""
  kubeconfig:
    description: The file that gets the cluster's context.
    default: ""
  node_image:
    description: Gives a warning if it names another version of Kubernetes than kactor's.
    default: ""
  cluster_name:
    description: The name of the cluster.
    default: "chart-testing"
  wait:
    description: How long to wait for the nodes, if that is more than two minutes.
    default: "60s"
  registry:
    description: Set the output LOCAL_REGISTRY to the address of the cluster's registry.
    default: "false"
  install_only:
    description: Install kactor under the name kind, but create no cluster.
    default: "false"
  cloud_provider:
    description: Not needed, because Services of type LoadBalancer always get the nodes' addresses.
    default: ""
  verbosity:
    description: Not needed, because `kind export logs` has the details.
    default: ""
  ignore_failed_clean:
    description: Not needed, because the cluster is not deleted after the job.
    default: ""
  version:
    description: Has no effect, because kactor is installed in place of kind.
    default: ""
  kubectl_version:
    description: Has no effect, because the runner's kubectl is used.
    default: ""
  registry_image:
    description: Has no effect, because the cluster has its own registry.
    default: ""
  registry_name:
    description: Has no effect; use the output LOCAL_REGISTRY.
    default: ""
  registry_port:
    description: Has no effect; use the output LOCAL_REGISTRY.
    default: ""
  registry_enable_delete:
    description: Has no effect, because the registry takes no deletions.
    default: ""
outputs:
  LOCAL_REGISTRY:
    description: With the input registry, the address to push images to.
    value: ${{ steps.create.outputs.LOCAL_REGISTRY }}
runs:
  using: composite
  steps:
  - id: create
    shell: bash
    run: '"$GITHUB_ACTION_PATH/create.sh"'
    env:
      INPUT_URL: ${{ inputs.url }}
      INPUT_SHA256: ${{ inputs.sha256 }}
      INPUT_CONFIG: ${{ inputs.config }}
      INPUT_KUBECONFIG: ${{ inputs.kubeconfig }}
      INPUT_NODE_IMAGE: ${{ inputs.node_image }}
      INPUT_CLUSTER_NAME: ${{ inputs.cluster_name }}
      INPUT_WAIT: ${{ inputs.wait }}
      INPUT_REGISTRY: ${{ inputs.registry }}
      INPUT_INSTALL_ONLY: ${{ inputs.install_only }}
      INPUT_CLOUD_PROVIDER: ${{ inputs.cloud_provider }}
      INPUT_VERSION: ${{ inputs.version }}
      INPUT_KUBECTL_VERSION: ${{ inputs.kubectl_version }}
      INPUT_REGISTRY_IMAGE: ${{ inputs.registry_image }}
      INPUT_REGISTRY_NAME: ${{ inputs.registry_name }}
      INPUT_REGISTRY_PORT: ${{ inputs.registry_port }}
      INPUT_REGISTRY_ENABLE_DELETE: ${{ inputs.registry_enable_delete }}
