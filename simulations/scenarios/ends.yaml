# Control hosts crash during a disk write or run out of space. All recover, and no acknowledged write is lost.
name: ends
hosts: 3+0
objects:
  - {apiVersion: v1, kind: ConfigMap, metadata: {name: early}}
faults:
  - at 1s crash c1 at any write for 3s
  - at 1s write 30 objects of 2kB
  - at 4s fill disk of c2 for 2s
  - at 4s kill c3 at any write for 3s
  - at 4s write 30 objects of 2kB
  - at 8s crash c1 at any write for 3s
  - at 8s crash c2 at any write for 3s
  - at 8s crash c3 at any write for 3s
  - at 8s write 30 objects of 2kB
  - at 11s delete configmap/early
expect:
  - configmap/early is gone within 1m
lasts: 12s
