# The pods that `corpus.rs` runs under both runtimes, in the notation of `node::pod`. `paths` are described in the report, in
# addition to the mount paths. HOST is a folder of the host with a tmpfs mounted below it.

# Users and groups
default: {}
user: {securityContext: {runAsUser: 1000}}
user-in-passwd: {securityContext: {runAsUser: 100}}
user-and-group: {securityContext: {runAsUser: 1000, runAsGroup: 3000}}
group-only: {securityContext: {runAsGroup: 3000}}
user-like-a-name: {securityContext: {runAsUser: 1001}}
largest-user: {securityContext: {runAsUser: 2147483647}}
supplemental-groups: {pod: {securityContext: {runAsUser: 100, supplementalGroups: [5, 4000]}}}
image-user-name: {image: "parity:name"}
image-user-and-group: {image: "parity:pair"}
image-user-number: {image: "parity:number"}
image-user-replaced: {image: "parity:pair", securityContext: {runAsUser: 1000}}
image-group-replaced: {image: "parity:name", securityContext: {runAsGroup: 3000}}

# Capabilities and confinement
drop-all: {securityContext: {capabilities: {drop: [ALL]}}}
add-all: {securityContext: {capabilities: {add: [ALL]}}}
drop-all-add-one: {securityContext: {capabilities: {drop: [ALL], add: [NET_BIND_SERVICE]}}}
add-and-drop: {securityContext: {capabilities: {add: [NET_ADMIN, SYS_TIME], drop: [CHOWN, NET_RAW]}}}
add-all-drop-one: {securityContext: {capabilities: {add: [ALL], drop: [SYS_ADMIN]}}}
add-for-user: {securityContext: {runAsUser: 1000, capabilities: {add: [NET_ADMIN]}}}
privileged: {securityContext: {privileged: true}}
privileged-user: {securityContext: {privileged: true, runAsUser: 1000}}
privileged-read-only: {securityContext: {privileged: true, readOnlyRootFilesystem: true}}
no-escalation: {securityContext: {allowPrivilegeEscalation: false}}
seccomp: {securityContext: {seccompProfile: {type: RuntimeDefault}}}
seccomp-user: {securityContext: {runAsUser: 1000, seccompProfile: {type: RuntimeDefault}}}
restricted:
  pod: {securityContext: {runAsNonRoot: true, runAsUser: 1000, seccompProfile: {type: RuntimeDefault}}}
  securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
read-only-root: {securityContext: {readOnlyRootFilesystem: true}}
selinux-empty: {securityContext: {seLinuxOptions: {}}}

# Namespaces
host-network: {pod: {hostNetwork: true}}
host-pid: {pod: {hostPID: true}}
host-ipc: {pod: {hostIPC: true}}
shared-processes: {pod: {shareProcessNamespace: true}}
hostname: {pod: {hostname: other, subdomain: sub}}
sysctls: {pod: {securityContext: {sysctls: [{name: kernel.shm_rmid_forced, value: "1"}]}}}
no-token: {pod: {automountServiceAccountToken: false}}

# Resources
requests: {resources: {requests: {cpu: 20m, memory: 16Mi}}}
memory-limit: {resources: {limits: {memory: 48Mi}}}
cpu-limit: {resources: {requests: {cpu: 10m}, limits: {cpu: 1500m}}}
guaranteed: {resources: {limits: {cpu: 250m, memory: 64Mi}}}

# The process and its streams
working-dir: {workingDir: /new/folder, paths: [/new, /new/folder], securityContext: {runAsUser: 1000}}
working-dir-in-volume:
  volumeMounts: [{name: v, mountPath: /v}]
  workingDir: /v/new
  paths: [/v/new]
  pod: {volumes: [{name: v, emptyDir: {}}]}
environment: {env: [{name: HOME, value: /elsewhere}, {name: EMPTY, value: ""}, {name: A.B, value: "x=y"}]}
stdin: {stdin: true, securityContext: {runAsUser: 1000}}
terminal: {stdin: true, tty: true}
terminal-user: {stdin: true, tty: true, securityContext: {runAsUser: 1000}}
exec: {longRunning: true}
exec-user: {longRunning: true, securityContext: {runAsUser: 100, allowPrivilegeEscalation: false}}
exec-limited:
  longRunning: true
  resources: {limits: {memory: 64Mi}}
  securityContext: {capabilities: {drop: [NET_RAW]}, seccompProfile: {type: RuntimeDefault}}

# Volumes
empty-dir: {volumeMounts: [{name: v, mountPath: /v}], pod: {volumes: [{name: v, emptyDir: {}}]}}
empty-dir-read-only:
  volumeMounts: [{name: v, mountPath: /v, readOnly: true}]
  pod: {volumes: [{name: v, emptyDir: {}}]}
memory:
  volumeMounts: [{name: v, mountPath: /v}]
  pod: {volumes: [{name: v, emptyDir: {medium: Memory, sizeLimit: 8Mi}}]}
shm:
  volumeMounts: [{name: v, mountPath: /dev/shm}]
  pod: {volumes: [{name: v, emptyDir: {medium: Memory, sizeLimit: 128Mi}}]}
sub-path: {volumeMounts: [{name: v, mountPath: /v, subPath: a/b}], pod: {volumes: [{name: v, emptyDir: {}}]}}
config-map: {volumeMounts: [{name: v, mountPath: /v}], pod: {volumes: [{name: v, configMap: {name: kube-root-ca.crt}}]}}
config-map-file:
  volumeMounts: [{name: v, mountPath: /etc/new/ca, subPath: ca.crt}]
  pod: {volumes: [{name: v, configMap: {name: kube-root-ca.crt}}]}
fs-group:
  volumeMounts: [{name: v, mountPath: /v}]
  pod: {securityContext: {runAsUser: 1000, fsGroup: 2000}, volumes: [{name: v, emptyDir: {}}]}
nested:
  volumeMounts: [{name: w, mountPath: /v/in/side}, {name: v, mountPath: /v}]
  paths: [/v/in]
  pod: {volumes: [{name: v, emptyDir: {}}, {name: w, emptyDir: {}}]}
host-path: {volumeMounts: [{name: v, mountPath: /v}], pod: {volumes: [{name: v, hostPath: {path: HOST}}]}}
host-path-read-only:
  volumeMounts: [{name: v, mountPath: /v, readOnly: true}]
  pod: {volumes: [{name: v, hostPath: {path: HOST}}]}
host-to-container:
  volumeMounts: [{name: v, mountPath: /v, mountPropagation: HostToContainer}]
  pod: {volumes: [{name: v, hostPath: {path: HOST}}]}
propagations:
  securityContext: {privileged: true}
  volumeMounts:
  - {name: v, mountPath: /both, mountPropagation: Bidirectional}
  - {name: v, mountPath: /in, mountPropagation: HostToContainer}
  - {name: v, mountPath: /none}
  pod: {volumes: [{name: v, hostPath: {path: HOST}}]}
host-sys:
  volumeMounts: [{name: v, mountPath: /sys, readOnly: true}]
  pod: {volumes: [{name: v, hostPath: {path: /sys}}]}
host-proc:
  volumeMounts: [{name: v, mountPath: /host/proc, readOnly: true}]
  pod: {volumes: [{name: v, hostPath: {path: /proc}}]}

# Links and volumes of the image
link-to-folder:
  volumeMounts: [{name: v, mountPath: /dangling/v}]
  paths: [/not/there/v]
  pod: {volumes: [{name: v, emptyDir: {}}]}
link-to-file:
  volumeMounts: [{name: v, mountPath: /etc/localtime, subPath: ca.crt}]
  pod: {volumes: [{name: v, configMap: {name: kube-root-ca.crt}}]}
image-volume: {image: "parity:volumes", paths: [/data/seed], securityContext: {readOnlyRootFilesystem: true}}
image-volume-replaced:
  volumeMounts: [{name: v, mountPath: /data}]
  image: "parity:volumes"
  paths: [/data/seed]
  pod: {volumes: [{name: v, emptyDir: {}}]}
image-volume-nested:
  volumeMounts: [{name: v, mountPath: /data/in}]
  image: "parity:volumes"
  paths: [/data/seed]
  pod: {volumes: [{name: v, emptyDir: {}}]}

# Devices
host-dev: {volumeMounts: [{name: v, mountPath: /dev}], pod: {volumes: [{name: v, hostPath: {path: /dev}}]}}
host-dev-privileged:
  volumeMounts: [{name: v, mountPath: /dev}]
  securityContext: {privileged: true}
  pod: {volumes: [{name: v, hostPath: {path: /dev}}]}
host-dev-read-only:
  volumeMounts: [{name: v, mountPath: /dev, readOnly: true}]
  pod: {volumes: [{name: v, hostPath: {path: /dev}}]}
tun:
  volumeMounts: [{name: v, mountPath: /dev/net/tun}]
  securityContext: {privileged: true}
  pod: {volumes: [{name: v, hostPath: {path: /dev/net/tun}}]}
kmsg:
  volumeMounts: [{name: v, mountPath: /dev/kmsg, readOnly: true}]
  securityContext: {privileged: true}
  pod: {volumes: [{name: v, hostPath: {path: /dev/kmsg}}]}
random-replaced:
  volumeMounts: [{name: v, mountPath: /dev/random}]
  pod: {volumes: [{name: v, hostPath: {path: /dev/urandom}}]}
fuse-unprivileged:
  volumeMounts: [{name: v, mountPath: /dev/fuse}]
  pod: {volumes: [{name: v, hostPath: {path: /dev/fuse}}]}
